"""The command line: a client of a node, without a ledger of its own.

``entry`` starts the program, and ``main`` loads only the command that was typed. Each command is in ``commands``, in
the file or package of its first word. Everything else here serves several commands.

A command gets its session from ``options``, calls the library (``caretrace.client``), and returns an answer of
``command``. ``writing`` makes that answer for a call that changes the ledger.

What users type: ``provisions``, ``times``, ``passphrases``, ``questions``, ``import_files``.
What they read: ``summary``, ``layout``, ``progress``, ``call_sentences``, ``consent_text``, ``trail_forms``.
A node on this machine: ``home``, ``running``, ``service``, ``settings_file``, ``founding``.
Auditors copy ``trail_lines`` and ``offline/``, the verifiers that need no node. ``patients/`` has sample patients.
"""
