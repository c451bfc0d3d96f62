"""Records outside the ledger: how they are filed, who gets their keys, and how they are erased.

* A record comes in: ``filing`` takes the request, and ``filing_plan`` decides what happens to each content. It finds
  similar ones in ``fact_index``, asks ``record_identity`` whether the record is new, and ``classification`` for
  categories, days and labels. ``deposits`` encrypts it, and ``registrations`` keeps it until the ledger has decided
  (``new_ids``, if it must be filed again). ``medicines`` inserts its Medication. ``misfiled`` corrects wrong
  results later.
* It is stored in ``node.hospital.vault``. ``held_records`` opens and checks it.
* ``clearance`` decides whether it may go out, also by the ``closures`` of frozen files and misfiled records.
* ``guardian_limits`` decides what is closed to parents and other guardians.
* It goes out: ``record_search`` finds it in ``search_index``, ``access`` releases it to a reader, and ``copies``
  gives it to another member. ``erasure`` destroys it.
  Each file has the messages that nodes exchange about its subject.
  ``access`` uses ``expected_permits`` to serve in the block of the request, and ``content_kinds`` for titles.
* Labels: ``labels`` keeps their keys, and creates and reads tags. ``newcomers`` fetches the keys of new patients.
  ``sensitive`` finds the records that an exclusion of a topic would shut.
"""
