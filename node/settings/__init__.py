"""What an operator configures, and where a node keeps it.

* ``config`` and ``gateway_config`` validate the settings of the node and of the gateway's process.
* ``variables`` derives the environment variable of each setting.
* ``home`` has the paths in a node's home, and loads its settings.
* ``running`` has the settings in force, which a running node publishes for commands.
"""
