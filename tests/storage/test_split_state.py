"""From protocol version 3 on, full buckets split. Roots and proofs are compared with a plain definition."""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from random import Random

import pytest

from caretrace.merkle import list_tree
from caretrace.merkle.state_tree import StateTree, entry_leaf, make_bucket, split
from caretrace.protocol.codec import encode
from caretrace.protocol.members import Upgrade
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.receipt import verify_state_proof
from caretrace.protocol.transaction import decode_transaction
from node.ledger.contracts.members import genesis_state
from node.ledger.execution.transition import execute_block, trail_index_entries
from storage.database import STATE, Database, DatabaseCorruptError
from storage.files import replace_ledger_with_snapshot
from storage.integrity import verify_folder
from storage.ledger import genesis_root
from storage.state import State
from storage.subtrees import memory_bytes_max
from storage.tree_files import HASHES_FILE, BucketHashFile
from tests.support.counting_database import CountingDatabase, write
from tests.support.governance_ledger import Council
from tests.support.small_ledger import Actor, make_genesis, service
from tests.support.snapshot_imports import arrive, held, kept, on, opened
from tests.support.vectors import from_shown, vectors

# Keys whose hashes share their first digit, and keys that share three, so that few of them make a deep tree.
ALL_KEYS = [b"%d" % number for number in range(120_000)]
KEYS = [key for key in ALL_KEYS[:900] if sha256(key).hexdigest()[0] in "0f"]
KEYS += [key for key in ALL_KEYS[900:] if sha256(key).hexdigest().startswith("fff")]
FULL = dict.fromkeys(KEYS, b"value")


@pytest.fixture
def database(tmp_path: Path) -> Iterator[CountingDatabase]:
    with closing(CountingDatabase.open(tmp_path / "state", create=True)) as database:
        yield database


def defined_hash(leaves: dict[str, bytes], prefix: str = "") -> bytes:
    """The hash of a subtree at a genesis depth of 1, from leaves by the digits of their key hashes."""
    here = {digits: leaf for digits, leaf in leaves.items() if digits.startswith(prefix)}
    if prefix and len(here) <= 16:
        return list_tree.root([leaf for _, leaf in sorted(here.items())])
    return sha256(b"\x02" + b"".join(defined_hash(here, f"{prefix}{digit:x}") for digit in range(16))).digest()


def defined_root(entries: dict[bytes, bytes]) -> bytes:
    hashed = [(sha256(key).digest(), sha256(value).digest()) for key, value in entries.items()]
    return defined_hash({key.hex(): list_tree.leaf_hash(key + value) for key, value in hashed})


def random_writes(random: Random) -> dict[bytes, bytes | None]:
    deleted_share = random.choice([0, 0.1, 0.5, 0.95])
    keys = random.sample(KEYS, random.choice([1, 5, 30, len(KEYS)]))
    return {key: None if random.random() < deleted_share else random.randbytes(random.randrange(3)) for key in keys}


@pytest.mark.seeds(12)
def test_only_the_entries_decide_the_root_whatever_happened_before(
    database: Database, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr("storage.state.VALUES_BYTES_MAX", 0)
    monkeypatch.setattr("storage.tree_files._ENTRIES_PER_PLACE_MIN", [12, 0.01][seed % 2])
    monkeypatch.setattr("storage.subtrees.memory_bytes_max", lambda: [0, 5000, 1 << 20][seed % 3])
    random = Random(seed)
    state = State(database, 1)
    model = {}
    state.keep_hashes(BucketHashFile(database.path))
    first_split = random.randrange(8)
    for height in range(24):
        version = 3 if height >= first_split else 2
        state.prepare(random_writes(random), 3)  # A block that is never committed.
        for _ in zip(range(random.randrange(3)), state.split_ahead(), strict=False):
            pass
        changes = random_writes(random)
        write(database, state, changes, version)
        model = {key: value for key, value in (model | changes).items() if value is not None}
        if random.random() < 0.2:
            state = State.resume(database, 1, BucketHashFile(database.path), state.root, version)
        elif random.random() < 0.2:
            state.close()  # The cached subtrees are lost.

        assert state.root == (defined_root(model) if version == 3 else State.load(database, 1).root)
        for key in random.sample(KEYS, 4):
            assert state.get(key) == model.get(key)
            verify_state_proof(state.prove(key), key, model.get(key), state.root)
    assert State.load(database, 1, 3).root == state.root
    assert sorted(value for _, values in state.bucket_values() for value in values) == sorted(model.values())


def test_roots_and_proofs_are_those_of_the_vectors(database: Database) -> None:
    vector = vectors("state")["split"]
    state = State(database, vector["depth"], 3)

    write(database, state, dict(from_shown(vector["entries"])))

    assert state.root.hex() == vector["root"]
    for each in vector["proofs"]:
        assert encode(state.prove(bytes.fromhex(each["key"]))).hex() == each["proof"]


@pytest.mark.parametrize("depth", range(1, 6))
def test_the_17th_entry_splits_a_bucket_as_deep_as_needed_and_its_removal_merges_it(depth: int) -> None:
    leaves = {bytes(31) + bytes([number]): entry_leaf(b"key", bytes([number])) for number in range(17)}
    below: dict = {}
    tree = StateTree(depth, lambda path, _: below.get(path, (b"", b""))[1], splits=True)
    last = leaves.popitem()
    top = below[16**depth] = split(16**depth, make_bucket(leaves), below)
    tree.restore([(0, top[0])])
    with_16 = tree.root

    grown = tree.prepare(dict([last]))
    tree.apply(grown)
    below = grown.subtrees

    assert max(below) == 16**63 + 1
    assert tree.prepare({last[0]: None}).root == with_16 != grown.root


def test_a_write_reads_no_entries_and_a_proof_only_those_of_its_bucket(database: CountingDatabase) -> None:
    state = State(database, 1, 3)
    write(database, state, dict.fromkeys(ALL_KEYS[:5000], b"value"))
    state = State.load(database, 1, 3)
    database.read_count = 0

    write(database, state, dict.fromkeys(ALL_KEYS[4900:5100], b"other") | dict.fromkeys(ALL_KEYS[:100]))
    after_writes = database.read_count
    proof = state.prove(ALL_KEYS[5000])

    assert after_writes == 0
    assert database.read_count == len(proof.entries) <= 16


def test_a_missing_key_is_not_searched_in_the_database(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    state = State(database, 1, 3)
    write(database, state, dict.fromkeys(KEYS[::2], b"value"))
    monkeypatch.setattr(database, "get", pytest.fail)

    assert {state.get(key) for key in KEYS[1::2]} == {None}


def test_the_number_of_entries_is_estimated(database: Database) -> None:
    batch = database.batch(sync=False)
    for number in range(0, 1 << 16, 4):
        batch.put(STATE + number.to_bytes(2, "big") + bytes(30), b"")
    database.write(batch)

    assert State(database, 1).estimate_entry_count() == 1 << 14


def test_the_first_block_of_version_3_reads_only_what_changed_after_the_preparation(database: CountingDatabase) -> None:
    state = State(database, 1)
    write(database, state, FULL, 2)
    list(state.split_ahead())
    write(database, state, {b"later": b"entry"}, 2)
    database.read_count = 0

    write(database, state, dict.fromkeys(KEYS, b"other"))

    assert database.read_count == 1
    assert state.root == defined_root(dict.fromkeys(KEYS, b"other") | {b"later": b"entry"})


@pytest.mark.parametrize("is_written", [False, True])
def test_a_process_that_is_killed_during_the_change_starts_with_its_kept_hashes(
    database: Database, is_written: bool
) -> None:
    state = State(database, 1)
    state.keep_hashes(BucketHashFile(database.path))
    write(database, state, FULL, 2)
    prepared = state.prepare({b"first": b"block"}, 3)
    batch = database.batch()
    state.stage(prepared, batch)
    if is_written:
        database.write(batch)

    root, version = (prepared.root, 3) if is_written else (state.root, 2)
    again = State.resume(database, 1, BucketHashFile(database.path), root, version)
    write(database, again, {b"first": b"block"})

    assert again.root == defined_root(FULL | {b"first": b"block"})


@pytest.mark.parametrize("version", [2, 3])
@pytest.mark.parametrize(
    "use",
    [
        lambda state: state.get(KEYS[-1]),
        lambda state: state.prove(KEYS[-1]),
        lambda state: state.prepare({KEYS[-1]: b"next"}, 3),
        lambda state: list(state.check()),
    ],
    ids=["get", "prove", "prepare", "check"],
)
def test_a_changed_entry_is_never_used_before_or_after_the_change(database: Database, version: int, use) -> None:
    state = State(database, 1)
    state.keep_hashes(BucketHashFile(database.path))
    write(database, state, FULL, version)
    batch = database.batch()
    batch.put(STATE + sha256(KEYS[-1]).digest(), b"forged")
    database.write(batch)
    again = State.resume(database, 1, BucketHashFile(database.path), state.root, version)
    list(again.split_ahead())

    with pytest.raises(DatabaseCorruptError):
        use(again)


@pytest.mark.parametrize(
    ("groups", "limits"),
    [
        ("0::/", {"memory.max": "8000"}),
        ("0::/slice/node", {"slice/memory.max": "8000", "slice/node/memory.max": "max", "other/memory.max": "8"}),
        ("5:cpu:/\n4:memory:/box", {"memory/box/memory.limit_in_bytes": "8000"}),
    ],
    ids=["container", "service", "control groups 1"],
)
def test_subtrees_take_an_eighth_of_the_memory_that_the_node_may_use(tmp_path: Path, groups: str, limits: dict) -> None:
    of_machine = memory_bytes_max(tmp_path)
    for name, text in ({"proc/self/cgroup": groups} | {f"sys/fs/cgroup/{at}": limits[at] for at in limits}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")

    assert memory_bytes_max(tmp_path) == 1000
    assert of_machine == os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 8


def test_a_network_that_is_founded_with_version_3_splits_from_height_0() -> None:
    assert genesis_root(make_genesis(tree_depth=1, version=3), FULL) == defined_root(FULL)
    assert genesis_root(make_genesis(tree_depth=1, version=2), FULL) != defined_root(FULL)


def register(council: Council, name: str, count: int) -> None:
    people = [Actor(f"{name} {number}") for number in range(count)]
    north = service("north")
    calls = [council.sign("identity.register_patient", RegisterPatient(p.sealing_key), [p, north]) for p in people]
    assert {outcome.code for outcome in council.order(*calls)} == {"ok"}


def is_verified(council: Council, folder: Path) -> bool:
    def execute(header, transactions, ledger):
        return execute_block(header, transactions, ledger, council.genesis)

    first = genesis_state(council.genesis)
    return verify_folder(folder, council.genesis, first, execute, lambda *_: None, trail_of=trail_index_entries).ok


def test_a_network_changes_by_vote_and_is_fetched_reopened_and_verified_across_the_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tests.support.story.make_genesis", lambda *_, **__: make_genesis(tree_depth=1, version=2))
    council = Council(path=tmp_path / "kept" / "ledger")
    key = b"no such key"
    register(council, "early", 350)
    upgrade = Upgrade(3, (council.time_ms // 60_000 + 2) * 60_000)
    council.decide(upgrade.proposed_by("north"), "north", "south", "east")
    _, old_proof, old_head = kept(council).prove(key)
    target = tmp_path / "new" / "ledger"
    arrive(council, target, held(council), parts_max=8)

    council.time_ms = upgrade.at_ms
    register(council, "first", 5)
    _, new_proof, new_head = kept(council).prove(key)
    assert arrive(council, target, held(council))
    replace_ledger_with_snapshot(target)
    register(council, "later", 5)
    block = kept(council).block(new_head.height + 1)
    with closing(opened(council, target)) as fetched:
        on(council, fetched).append([decode_transaction(each) for each in block.envelopes], block.header.time_ms)
        assert fetched.head.result == block.result
    kept(council).close()

    assert (len(old_proof.families), len(new_proof.families)) == (1, 2)
    verify_state_proof(old_proof, key, None, old_head.result.state_root)
    verify_state_proof(new_proof, key, None, new_head.result.state_root)
    assert is_verified(council, target)
    assert is_verified(council, tmp_path / "kept" / "ledger")
    copy = shutil.copytree(tmp_path / "kept" / "ledger", tmp_path / "copy", ignore=shutil.ignore_patterns(HASHES_FILE))
    for folder, unchecked_share in ((tmp_path / "kept" / "ledger", 1), (copy, 0)):
        with closing(opened(council, folder)) as ledger:
            assert (ledger.state.root, ledger.state.unchecked_share) == (block.result.state_root, unchecked_share)
