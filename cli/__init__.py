"""The command line: a client of a node, without a ledger of its own.

``entry`` starts the program, and ``main`` loads only the command that was typed; ``command_summaries`` has the lines of
its help. Each command is in ``commands``, in the file or package of its first word. Everything else here serves several
commands.

A command gets its session from ``options``, calls the library (``caretrace.client``), and returns a
``command.CommandResult``. ``writing`` builds that result for a transaction. ``lookup`` asks the node for names.

* What users type: ``provisions``, ``times`` (with ``time_parsing``), ``passphrases``, ``prompts``, ``import_files``,
  ``patient_spellings``. ``testnet_defaults`` fills in what they leave out, and ``suggestions`` answers a wrong guess.
* What they read: ``summary``, ``layout``, ``progress``, ``local_time``, ``transaction_summaries``, ``consent_text``,
  ``proposal_text``, ``receipt_statements``, ``conditions``. ``record_files`` writes the files of an export.
* Trails: ``trail_acts`` groups their entries, ``trail_formats`` prints them, ``trail_gaps`` says what they may lack,
  and ``access_log`` verifies and adds the hospital's log.
* Going live: ``rehearsal`` shows what the node would do with a hospital's messages.
* Research: ``encrypted_research`` has a patient's choices.
* Staff with several DIDs: ``staff_links``; after a change of the login provider, ``account_changes`` and
  ``account_table``.
* A node on this machine: ``home``, ``running``, ``service``, ``systemd``, ``lifecycle``, ``local_gateway``,
  ``gateway_command``, ``environment``, ``settings_file``, ``session``, ``dependencies``. ``preflight`` checks what a
  command would break, and ``admin_events`` logs the ``admin_commands``. ``ledger_archiving`` and ``backup_bucket``
  belong to backups.
* A network: ``founding``, ``voting``, and ``sharing``, which sets up sharing for treatment.

``verifier_files`` saves ``offline/``, the verifiers that need no node, and ``trail_lines`` belongs to them.
``patients/`` has sample patients.
"""
