"""``caretrace setup``: the interactive setup of gateway, single sign-on, EHR and ATNA.

``setup`` has the command, and ``steps`` its questions and checks.
"""
