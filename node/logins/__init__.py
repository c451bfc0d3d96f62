"""The token socket, by which hospital software acts for people who are logged in at the hospital.

``routes`` decides who may send which request, and answers it. It is the only file that knows HTTP. ``messages``
describes the requests, and ``tokens`` checks their tokens. ``people`` keeps people's keys and signs with them, and
``proofs`` reads the journal of their logins. ``access``, ``consent`` and ``emergency`` do what people ask for.
"""
