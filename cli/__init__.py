"""The command line: a client of a node, without a ledger of its own.

``entry`` starts the program, and ``main`` loads only the command that was typed. Each command is in ``commands``, in
the file or package of its first word. Everything else here serves several commands.

A command gets its session from ``options``, calls the library (``caretrace.client``), and returns a
``command.CommandResult``. ``writing`` builds that result for a transaction.

What users type: ``provisions``, ``times``, ``passphrases``, ``prompts``, ``import_files``, ``patient_spellings``.
``testnet_defaults`` fills in what they leave out, and ``suggestions`` answers a wrong guess.
What they read: ``summary``, ``layout``, ``progress``, ``transaction_summaries``, ``consent_text``, ``trail_formats``.
A node on this machine: ``home``, ``running``, ``service``, ``lifecycle``, ``local_gateway``, ``gateway_command``,
``environment``, ``settings_file``, ``addresses``, ``founding``. ``preflight`` checks what a command would break.
Auditors copy ``trail_lines`` and ``offline/``, the verifiers that need no node. ``patients/`` has sample patients.
"""
