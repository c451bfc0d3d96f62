"""``caretrace study``: research studies.

``study`` has the command group, and ``terms`` the DUO and MONDO options. ``data`` gives a researcher participants and
the data set, and returns results.
``plans`` reads what a researcher proposes, and ``amend`` proposes a next version. ``leaving`` ends a patient's consents
to studies.
"""
