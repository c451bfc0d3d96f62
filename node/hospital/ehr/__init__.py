"""Reads the hospital's EHR, and copies a patient's file when somebody may read it (docs/operating/source.md).

| file | job |
|---|---|
| ``ehr`` | the FHIR client: logins, pages and reads. ``smart`` has its keys and its assertions |
| ``outcomes``, ``scopes`` | tell from the EHR's warnings and from its token whether it has withheld something |
| ``presets`` | what US Core and each vendor require. ``searches`` asks for one type in that way |
| ``patients`` | finds the EHR's patient for a number, and ``births`` for a name. ``directory`` serves emergencies |
| ``checks`` | tries all of this for ``caretrace source test`` |
| ``merges`` | decides which of those patients are a file's person, and undoes a wrong merge |
| ``merged_restrictions`` | passes objections and protections on in a merge, and takes them back |
| ``occasions`` | tells whether a consent, a treatment or an emergency needs a file |
| ``progress`` | stores what was copied of each file, and what was refused. ``targets`` lends that to one task |
| ``former_copies`` | adds what was copied before a number has moved, or by a predecessor |
| ``intake`` | hands resources to ``node.hospital.records.filing``, and withdraws deleted ones |
| ``pulls`` | brings one file in step with the EHR. ``followers`` decides when |
| ``lacks`` | works out what a file lacks. ``gaps`` tells searches, also those of other hospitals |
| ``mllp`` | receives HL7 version 2. ``admissions`` acts on each message, and ``visits`` knows the late ones |
| ``bulk`` | fetches a Bulk Data export, and sorts its lines by patient. ``exports`` files them at the node |
| ``inventories`` | notes what an export lacks, and tells readers |
| ``unserved`` | names the records that have left the network with their hospital |
| ``parts`` | connects all of these |
"""
