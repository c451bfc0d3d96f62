"""The HTTP interface of a node, for its operator on a Unix socket and for people over the network.

``app`` lists all routes. Each subject has its routes in the file of its name, and ``ledger`` takes transactions.
``web_pages`` serves the files of ``node/web``. The other files serve every route:

* ``server`` takes a request, or turns it away: limits, a node that is out of service, programs that are too old.
* ``rights`` checks who has signed it, and decides what people, programs and staff may see.
* ``replies`` has the errors (``ProblemError``), reads parameters and writes answers.
* ``services`` has the parts of the node.
"""
