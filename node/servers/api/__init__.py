"""The HTTP API of a node, for its operator on a Unix socket and for people over the network.

``app`` lists all routes. Each subject has its routes in the module of its name, and ``ledger`` accepts transactions.
``web_pages`` serves the files of ``node/web``. The other modules support every route:

* ``server`` accepts requests, or rejects them when the node is overloaded or out of service.
* ``routes`` declares each route's access policy, and ``middleware`` enforces it. ``authentication`` and ``signatures``
  identify the caller. ``authorization`` decides what people, service clients and staff may see.
* ``traces`` says what a response leaves in a patient's access history. ``staff_access_events`` logs that for staff
  roles, and ``daily_access_events`` for all others. ``security_log`` writes the events for a SIEM.
* ``known_until`` marks the responses of a node that may be behind.
* ``responses`` has the errors (``ProblemError``), parses parameters and encodes responses.

Routes reach the node's components through ``node.hospital.services``.
"""
