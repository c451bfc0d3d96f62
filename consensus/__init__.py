"""Orders blocks among validators, with PBFT or Raft. No clock, no randomness, no I/O.

Where to find what:

* ``engine``: the contract with the node. Events go in, effects come out. Read this first.
* ``votes``: votes as messages, who may sign them, and how they become certificates.
* ``replica``: the timers and the state that both protocols keep, and the steps that a block takes in both.
* ``pbft/state``: the messages, the records of the vote log, and the state.
* ``pbft/replica``: the rules: the normal case, view changes, timeouts and restarts. Start here to follow an event.
* ``raft``: the same two files. Its rules have elections instead of view changes.

docs/spec/pbft.md and docs/spec/raft.md state the rules and prove them.
"""
