"""``caretrace audit``: audit trails and the hospital's access log.

``audit`` has the command group and the reports. ``source`` configures a log source, ``log_import`` imports its files,
and ``verify_log`` checks the access log against its checkpoints.
"""
