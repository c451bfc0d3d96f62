"""Records outside the ledger: how they are encrypted, where they are stored, and who gets their keys.

* A record comes in: ``filing`` takes the request, and ``filing_plan`` decides what happens to each content. It asks
  ``record_identity`` whether the record is new, and ``classification`` for categories, days and labels. ``deposits``
  encrypts and registers it. ``mixups`` corrects wrong results later.
* It is stored: ``vault`` has its ciphertext (in a folder or a ``bucket``) and its data key. ``held_records`` opens and
  checks it.
* It goes out: ``record_search`` finds it, ``access`` releases it to a reader, and ``copies`` gives it to another
  member. ``erasure`` destroys it. Each file has the messages that nodes exchange about its subject.
* Labels: ``labels`` keeps their keys, and creates and reads tags.
* People: ``patient_names`` (with the search for patients), ``key_boxes`` and ``staff``. Research: ``study``.
* Cryptography without I/O, which wallets use too: ``encryption`` for contents, keys and short secrets, and
  ``sealed_research``.
* For all parts: ``custodian`` signs the member's calls and reaches other nodes, and ``threads`` runs what blocks.
"""
