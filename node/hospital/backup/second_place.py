"""Decides whether a node may take patient data: a copy of it must survive the loss of this machine.

That *second place* is the folder of the backups, or a replicated disk. A node that has neither refuses its first
patient data. One that has patient data already goes on, because a refusal would then harm patients, and reports a
fault. Rehearsals and test networks need no second place.
"""

from caretrace.hosts import is_loopback
from caretrace.keys.keyfile import KeyFileDamagedError, load_key_file
from caretrace.paths import exists
from node.settings.config import Config, parse_multiaddr
from node.settings.home import Home


def needs_backups(home: Home, config: Config) -> bool:
    """Tell whether only backups would save a node's data. A test node has no passphrase, and listens on loopback."""
    if config.second_place != "backups":
        return False
    is_reachable = not all(is_loopback(parse_multiaddr(each)[0]) for each in config.listen)
    try:
        return is_reachable or (exists(home.key_file) and load_key_file(home.key_file).is_sealed)
    except KeyFileDamagedError:
        return True  # Nothing shows that it is a test node. The watch of the home reports the file.


def lacks_second_place(home: Home, config: Config) -> bool:
    """Tell whether a node needs backups, and makes none."""
    return not config.backup_folder and needs_backups(home, config)
