"""What an operator configures, and where a node keeps it.

* ``config`` and ``gateway_config`` validate the settings of the node and of the gateway's process.
* ``variables`` derives the environment variable of each setting. ``unknown_variables`` finds misspelt ones.
* ``home`` has the paths in a node's home, and loads its settings.
* ``membership`` reads the genesis, the card and the appointed keys. ``addresses`` has those of the members.
* ``running`` has the settings in force, which a running node publishes for commands.
* ``changes`` edits the text of a file, and finds the settings that have changed, for the node's log.
"""
