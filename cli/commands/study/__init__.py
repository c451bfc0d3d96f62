"""``caretrace study``: research studies.

``study`` has the commands, and ``terms`` the DUO and MONDO options. ``export`` fetches a study's data set, and
``tables`` writes its files.
``plans`` reads what a researcher proposes, and ``amend`` proposes a next version. ``leaving`` ends a patient's consents
to studies.
"""
