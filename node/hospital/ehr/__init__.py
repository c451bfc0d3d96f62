"""Synchronises a patient's chart from the hospital's EHR when somebody may read it (docs/operating/ehr.md).

Commands, settings, routes and error codes call the EHR the ``source``. A ``number`` is an MRN as ``system|value``.

| module | job |
|---|---|
| ``client`` | the FHIR client. ``smart`` has its keys and client assertions |
| ``outcomes``, ``scopes`` | detect withheld results from OperationOutcomes and from the token's scopes |
| ``presets`` | what US Core and each vendor require. ``searches`` searches one resource type accordingly |
| ``patients``, ``demographic_search`` | find EHR patients by MRN, or by name. ``directory`` serves emergencies |
| ``checks`` | tests all of this for ``caretrace source test`` |
| ``patient_index`` | runs the master patient index. ``treatments`` follow its visits; ``worklist`` has its tasks |
| ``discovery``, ``discovery_responder`` | match charts between hospitals, by ``discovery_messages`` |
| ``consenting`` | remembers other hospitals' patients who have given this one a consent |
| ``matched_charts`` | tells readers of a chart's matches |
| ``merges`` | decides which EHR patients belong to a chart, and undoes a wrong merge |
| ``merged_restrictions`` | copies objections and protections in a merge, and removes them in an unmerge |
| ``sync_triggers`` | decides whether a consent, a treatment or an emergency requires a sync |
| ``progress`` | stores each chart's sync state and problems. ``chart_locks`` gives one task access to it |
| ``former_copies`` | adds the resources copied before an MRN moved, or by a predecessor |
| ``references`` | reads the Encounters, Binaries and Medications that resources refer to |
| ``ingest`` | turns resources into records, and withdraws deleted ones |
| ``sync`` | synchronises one chart. ``workers`` schedule that, and ``refresh`` does it for a waiting reader |
| ``coverage`` | computes a chart's gaps. ``gaps`` exchanges them between hospitals, as ``gap_messages`` |
| ``mllp`` | receives HL7 v2. ``adt`` handles each message, and ``visits`` detects late ones |
| ``message_store`` | stores the messages with clinical content, and reports the others as gaps |
| ``bulk`` | fetches a Bulk Data export, and indexes it by patient. ``exports`` ingests it |
| ``inventories`` | records what an export is missing, and reports it to readers |
| ``unserved`` | reports the records whose hospital has left the network |
| ``wiring`` | connects these components |
"""
