"""Synchronises a patient's chart from the EHR's FHIR server when somebody may read it.

| module | job |
|---|---|
| ``client`` | the FHIR client. ``smart`` has its keys and client assertions, and ``threads`` runs it for the node |
| ``outcomes``, ``scopes`` | detect withheld results from OperationOutcomes and from the token's scopes |
| ``presets`` | what US Core and each vendor require. ``searches`` searches one resource type accordingly |
| ``patients``, ``demographic_search`` | find EHR patients by MRN, or by name. ``directory`` serves emergencies |
| ``opt_outs`` | reads a patient's refusals to share from her Consents |
| ``checks`` | tests all of this for ``caretrace source test`` |
| ``merges`` | decides which EHR patients belong to a chart, and undoes a wrong merge |
| ``chart_locks`` | gives one task access to a chart's sync state |
| ``former_copies`` | adds the resources copied before an MRN moved, or by a predecessor |
| ``references`` | reads the Encounters, Binaries and Medications that resources refer to |
| ``staff_names``, ``record_links`` | give references the names of people, and lead them to records |
| ``linked_files`` | fetches the files of attachments from permitted hosts. ``file_checks`` verifies them |
| ``preparation``, ``ingest`` | turn resources into records. ``ingest`` also withdraws deleted ones |
| ``sync`` | synchronises one chart. ``workers`` schedule that, and ``refresh`` does it for a waiting reader |
| ``increments`` | narrows a search to what a message has announced |
| ``replaced_server`` | finds the records again after the EHR has got other ids |
| ``rewind`` | copies again what a reopening of the ledger has dropped |
| ``coverage`` | computes a chart's gaps |
| ``bulk`` | fetches a Bulk Data export, and indexes it by patient. ``exports`` ingests it |
| ``export_folders`` | finds an export's files in a folder, and compares them with its manifest |
| ``export_times`` | keeps an older export from undoing a later one |
| ``inventories`` | records what an export is missing, and reports it to readers |
| ``unassigned`` | withholds what came during a wrong merge, until the desk has assigned it |
| ``type_checks`` | tells the operator which parts of the summary the EHR does not give |
"""
