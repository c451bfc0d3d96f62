"""The client of a node: it signs, sends, verifies and decrypts. It prints nothing, and asks nobody.

``caretrace.api`` and the commands both use these modules.

Subjects: ``people``, ``consents`` (with ``provisions`` and ``recipients``), ``records``, ``reading`` (with ``fetching``
and ``many_reads``), ``emergencies``, ``trail`` (with ``trail_lines`` and ``passes``), ``receipts``, ``events``,
``study_export`` (with ``study_tables`` and ``proven_state``).

A ``session`` has a node (``locator``, ``http``), a ``wallet``, and the network that both belong to. A long-lived client
gets one for each operation from ``sessions``. ``writing`` commits a ``PreparedTransaction``: ``sending`` signs it, the
``outbox`` keeps it, and ``resending`` repeats it until the ledger has decided. ``lookup`` resolves names and ids.
``freshness`` remembers that the node may be behind, ``behind`` says so, and ``restrictions`` confirms its lists.
Whatever fails raises one of ``errors``. Notes and progress go to the caller's ``feedback``.

Auditors copy ``trail_lines.py``, so it imports nothing of ours. ``cli`` and ``scripts`` have links to it.
"""
