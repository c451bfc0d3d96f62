"""A hospital's part in studies.

| file | job |
|---|---|
| ``study`` | matches patients' sealed rules with studies, and counts who joins |
| ``sealed_research`` | seals and opens research choices, without I/O. Wallets use it too |
| ``codes`` | the codes and words that a study may get |
| ``units`` | reads units as laboratories write them |
| ``private_topics`` | finds codes without names that may tell of a sensitive topic, without I/O |
| ``deidentify`` | builds a record's view from an allow list, without I/O. Wallets use it too |
| ``sealed_views`` | signs, seals and opens views, without I/O. Wallets use it too |
| ``study_records`` | opens this member's records for a study |
| ``single_views`` | serves the view of one record |
| ``criteria`` | reads a study's criteria, and compares a patient with them, without I/O |
| ``loinc_map`` | reads the hospital's LOINC codes for its own codes |
| ``code_names`` | the names of usual codes, for the tables of an export |
| ``exports`` | the requests of an export between members |
| ``export_lines`` | as the patients' hospital: writes their lines, and says who still takes part |
| ``export_parts`` | as a custodian: builds the views of an export |
| ``parts`` | builds these parts for a node |
"""
