"""Reads the hospital's EHR, and copies a patient's file when somebody may read it (docs/operating/source.md).

| file | job |
|---|---|
| ``ehr`` | the FHIR client: searches, reads and exports. ``smart`` has its key and its assertions |
| ``patients`` | finds the EHR's patient for a number or a name. ``directory`` does so for an emergency |
| ``merges`` | decides which of those patients are a file's person, and undoes a wrong merge |
| ``occasions`` | tells whether a consent, a treatment or an emergency needs a file |
| ``progress`` | stores what was copied of each file, and what was refused. ``targets`` lends that to one task |
| ``intake`` | hands resources to ``node.records.filing``, and withdraws deleted ones |
| ``pulls`` | brings one file in step with the EHR. ``followers`` decides when |
| ``lacks`` | works out what a file lacks. ``gaps`` tells searches, also those of other hospitals |
| ``mllp`` | receives HL7 version 2. ``admissions`` acts on each message |
| ``bulk`` | fetches a Bulk Data export, and sorts its lines by patient. ``exports`` files them at the node |
| ``parts`` | connects all of these |
"""
