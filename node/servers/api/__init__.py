"""The HTTP interface of a node, for its operator on a Unix socket and for people over the network.

``app`` lists all routes. Each subject has its routes in the file of its name, and ``ledger`` takes transactions.
``web_pages`` serves the files of ``node/web``. The other files serve every route:

* ``server`` takes a request, or turns it away: too many requests, or a node that is out of service.
* ``routes`` has the declaration of a route, and ``gate`` enforces it. ``entrances`` and ``signatures`` identify the
  caller, and ``rights`` has the rules for what people, programs and staff may see.
* ``office_looks`` notes which patients an office has seen, and ``security_log`` writes the events for a SIEM.
* ``replies`` has the errors (``ProblemError``), reads parameters and writes answers.
* ``services`` has the parts of the node.
"""
