"""``caretrace setup``: the setup of gateway, single sign-on, EHR, ATNA and backups.

``setup`` has the command, ``steps`` and ``backups`` its questions and checks, ``wizard`` the state of a run, and
``restarts`` decides what must start again.
"""
