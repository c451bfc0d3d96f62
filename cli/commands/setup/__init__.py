"""``caretrace setup``: the interactive setup of gateway, single sign-on, EHR and ATNA.

``setup`` has the command, ``steps`` its questions and checks, and ``gateway_command`` the gateway's options.
"""
