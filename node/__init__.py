"""A hospital's node. Each package imports only those below it.

* ``runtime`` starts a process and wires its components.
* ``servers`` has the HTTP API, the FHIR gateway and the token socket.
* ``hospital`` is what one member keeps and does off the ledger.
* ``ledger`` is what all members run alike.
* ``formats`` parses and analyses clinical files.
* ``settings`` reads what the operator has configured.
* ``conditions`` lists all that can be wrong with a node.
* ``guard`` keeps a node running after a bug in a hook, a handler or a task.

Several of them use ``http_client``, ``proxy`` and ``tcp_options`` for connections, ``outside_service`` for servers
that may hang, ``metrics`` for counting, and ``summary_definition``, which says what a patient summary contains.
``keys`` keeps an old import path working.
"""
