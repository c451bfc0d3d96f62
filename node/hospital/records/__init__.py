"""Records off the ledger: how they are ingested, who gets their keys, and how they are erased.

* Ingestion: ``ingest`` takes an ``ingest_request``, and ``ingest_planner`` decides what happens to each content. It
  finds similar records (``chart_view``, ``fact_store``, ``identity_index``), and asks ``record_identity`` whether the
  record is new, and ``classification`` for categories, dates and labels. ``ingest_executor`` has ``uploads`` encrypt
  it, and ``registrations`` keeps it until the ledger has decided. ``misfiled`` corrects mistakes later,
  and ``withdrawal`` withdraws a wrong record.
* Storage is in ``node.hospital.vault``. ``held_records`` decrypts records. ``scrubbing`` and ``inspection`` check them.
* Policy: ``release_policy`` decides whether a record may leave this member, together with ``chart_holds``,
  ``guardian_limits`` and ``delayed_release``.
* Reads: ``record_search`` finds records in ``search_index``. The reader's ``fetcher`` sends ``read_messages`` to the
  custodian's ``key_release``. ``copies`` replicates a record to another member, and ``erasure`` destroys it.
  ``copy_consents`` finds the copies that consents no longer permit.
* Sensitivity labels: ``labels`` provides tags and exchanges keys, using ``label_keys``, ``label_tags``, ``label_usage``
  and ``label_rules``. ``sensitive`` finds the records that an exclusion of a topic would cover.
"""
