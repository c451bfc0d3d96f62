"""A hospital's FHIR server: a separate program in front of the node, without keys.

``app`` checks each request against the table in ``supported``, and passes it to the file of its subject:

* ``access`` reads records, and has the operations for permits, emergencies and treatments. ``searches`` finds them,
  ``incomplete`` says what a search lacks, and ``large_records`` streams them.
* ``record`` stores records, also those of transaction Bundles. ``people`` has Patients, and ``consent`` Consents.
* ``trail`` shows trails as AuditEvents, and ``own_log`` takes those of the hospital's systems.
* ``atna`` takes their ATNA messages, and notes the times in which some may be lost.

``requests`` has what these files share, and ``token_socket`` asks the node. ``staff_pages`` serves the web pages to
staff who log in.
"""
