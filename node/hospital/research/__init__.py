"""A hospital's part in studies: matching patients' research rules, and releasing de-identified extracts.

In stored and public names, ``view`` is an extract, and ``sealed`` means encrypted.
``caretrace.clinical`` has the form of extracts, and the codes that they may have.

| file | job |
|---|---|
| ``study`` | matches patients' encrypted rules with studies, and counts who joins |
| ``encrypted_rules`` | encrypts and decrypts research choices, without I/O. Wallets use it too |
| ``units`` | reads units as laboratories write them |
| ``private_topics`` | finds codes without names that may tell of a sensitive topic, without I/O |
| ``deidentify`` | builds a record's extract from an allow list, without I/O. Wallets use it too |
| ``visits`` | gives results the visit of their report, without I/O |
| ``day_order`` | numbers one test's results of a day, without I/O |
| ``repeats`` | leaves out the converted facts that another record states too, without I/O |
| ``study_records`` | decrypts this member's records for a study |
| ``single_extracts`` | serves the extract of one record |
| ``criteria`` | reads a study's criteria, and compares a patient with them, without I/O |
| ``loinc_map`` | reads the hospital's LOINC codes for its own codes |
| ``exports`` | the requests of an export between members |
| ``export_participants`` | as the patients' hospital: writes their audit entries, and says who still takes part |
| ``export_chunks`` | as a custodian: builds the extracts of an export |
| ``export_cutoffs`` | as a custodian: where an export's records end, and which chunks need a log entry |
| ``wiring`` | builds these components for a node |
"""
