"""Values and their exact encoding, without I/O; every other package may import this one.

* The transaction payloads ("calls") and events of each subject: ``consent``, ``access``, ``emergency``, ``treatment``,
  ``record``, ``people``, ``study``, ``product``, ``members``, ``own_log`` (checkpoints of access logs). ``transaction``
  collects the payloads, and ``block`` the events. ``outage`` has the requests that are signed without a quorum.
* What they are made of: ``codec``, ``declaring``, ``signatures``, ``codes``, ``ids``, ``gs1``, ``barcodes``,
  ``dates``. The error messages of refusals are in ``refusals``.
* The chain: ``genesis``, ``block``, ``epochs``, ``versions``.
* Files that anyone can verify: ``receipt``, ``trail``, ``erasure_certificate``, ``invite``, and the proof of a pack in
  ``product_state``.
"""
