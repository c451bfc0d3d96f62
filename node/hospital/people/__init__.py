"""What a hospital knows about people, and the ledger does not.

| module | job |
|---|---|
| ``mrn_index``, ``demographics_store`` | store patients' MRNs, and their names, birth dates and addresses |
| ``mpi`` | the master patient index as a state machine, with ``identity_rules``. ``mpi_store`` stores its entries |
| ``deaths``, ``death_register`` | derive a person's death from what each source has stated under each MRN |
| ``record_provenance`` | stores under which MRNs each record arrived |
| ``lost_mrns`` | lists the patients whose MRNs a restore may have lost |
| ``reader_rights`` | decides what a practitioner may learn about a chart |
| ``patient_search``, ``search_log``, ``search_quotas`` | search for patients, and log and limit the searches |
| ``patient_details`` | tells who a chart's patient is. Both ask other hospitals by ``name_requests`` |
| ``unclaimed`` | registers patients who have no key, and stores their objections |
| ``protections`` | stores which patients the EHR protects, and whose data was erased |
| ``merged_charts`` | tells which of two merged charts the EHR still uses |
| ``ehr_opt_outs``, ``opt_out_rules`` | store a patient's choices in the EHR, and decide which refusals hold |
| ``partial_refusals`` | stores the refusals in the EHR that the desk must read |
| ``code_answers``, ``kept_forms`` | store what the hospital says that its codes mean, and the forms that depend on it |
| ``linked_charts`` | stores a person's other charts, which ``possible_matches`` and ``links`` find |
| ``person`` | derives from them which charts are one person's |
| ``received_notices`` | stores the opt-outs, deaths and hidden topics of other hospitals' matched charts |
| ``duplicates`` | finds one person under several MRNs of this hospital |
| ``emergency_links`` | finds linked charts during a break-glass access |
| ``patient_erasure`` | erases a patient's identifying data, and again after a restore or a merger |
| ``tombstone``, ``tombstone_effects`` | the record of an erasure or a restriction, and what it changes in a store |
| ``tombstone_replay`` | applies new tombstones, and finds missing ones |
| ``tombstone_exchange`` | replicates the tombstones to the other members |
| ``key_backups``, ``devices`` | keep patients' wrapped keys, and name the devices that use them |
| ``given_names`` | keeps the encrypted names that patients give to their carers |
| ``staff`` | keeps and exchanges the lists of practitioners' names |
| ``staff_links``, ``staff_duplicates`` | link the DIDs of one practitioner, and find those that may need it |
| ``login_accounts`` | stores the accounts of logins, and recognises a person's new one |
| ``mrn_states`` | has the tables of the master patient index |
"""
