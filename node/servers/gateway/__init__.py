"""A hospital's FHIR server: a separate process in front of the node, without keys.

``app`` checks each request against the table in ``capabilities``, and passes it to the module of its subject:

* ``access`` reads records, and has the operations for permits, emergencies and treatments. ``searches`` finds records,
  ``incomplete`` reports a search's gaps, ``medicines`` inlines Medications, and ``large_records`` streams contents.
* ``whole_chart`` has ``$everything``, ``$summary`` and ``$docref``, and ``includes`` has ``_include``.
* ``references`` rewrites a resource's references for its reader, and ``ehr_links`` leads an EHR's to their records.
* ``joint_searches`` lets the searches of one reader share their requests to the node.
* ``record`` stores records, also those of transaction Bundles. ``people`` has Patients, and ``consent`` Consents.
* ``trail`` shows audit trails as AuditEvents, and ``access_log`` accepts the AuditEvents of the hospital's systems.
* ``atna`` receives their ATNA messages, and logs the periods in which some may be lost.

``requests`` has what these modules share, ``token_socket`` is the client for the node, and ``reports`` sends it
heartbeats. ``staff_pages`` serves the web pages to staff who log in.

``patient_identity`` has ``$ihe-pix`` and ``$match``. ``access_limits`` finds the categories that a search asks for,
``withdrawals`` tells polling clients of withdrawn resources, and ``known_until`` passes on that the node may be behind.
"""
