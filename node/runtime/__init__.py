"""Wires a node's components together, and starts its tasks. Only this package opens nurseries for the whole node.

* ``process``: runs a node from start to stop. Read this first.
* ``gateway``: the process of a FHIR gateway.
* ``replica``: wires consensus and replication. ``hospital`` wires what a member does off the ledger.
  ``wiring`` joins both into a node.
* ``ledger``: opens and verifies the ledger, and replaces a damaged one. ``ledger_upkeep`` checks and indexes it.
* ``status``: the one list of conditions, from ``readiness``, ``conditions``, ``alerts`` and the monitors.
* ``outage_watch``: decides whether emergencies wait for a block.
* ``incidents``, ``gauges``, ``last_hour``, ``logs``: what operators and Prometheus see of a node.
* ``supervision``: the lock of a home, the errors that stop a node, and the monitors of the vault and the disks.
* ``home_watch``, ``store_watch``, ``login_watch``, ``disk_proof``: monitor files, the store, logins and the disk.
  ``file_check_schedule`` chooses the files to read. ``token_watch`` monitors a hardware token.
* ``disk_space``: the free space of each disk, and its condition.
* ``machine_checks``, ``machine_watch``: the checks that a node shares with ``doctor``.
  ``program_files`` notices that its program was replaced.
* ``settings_watch``, ``admin_log``, ``membership_log``: report changed settings, commands, and changes of the members.
* ``scheduled_backups``, ``at_rest``: make backups, and encrypt files of older releases.
* ``journal``: runs the journal of private writes, and tells the members when it falls behind.
* ``block_sources``, ``ledger_rebuild``: read a ledger for its archive, and rebuild it from there.
  ``signature_process`` verifies ahead of the rebuild.
* ``adoptions``: imports the backup of a member that this one succeeds.
* ``vaults``, ``login_checks``, ``founding_connections``, ``key_probe``, ``libp2p_loading``, ``rehearsal``: for
  commands.
* ``ledger_copy``, ``exported_ledger``: take a copied ledger into use, and read an exported one.
* ``optional_ports``, ``systemd``: open the ports that a node can do without, and tell systemd that it runs.
* ``memory_watch``: ends a process that gets no more memory.
"""
