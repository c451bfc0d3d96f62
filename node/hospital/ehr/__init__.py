"""Connects the hospital's EHR: its FHIR server, its HL7 v2 feed, and its patients (docs/operating/ehr.md).

Commands, settings, routes and error codes call the EHR the ``source``. A ``number`` is an MRN as ``system|value``.

| module | job |
|---|---|
| ``wiring`` | connects these components |
| ``worklist`` | has the registration desk's tasks |
| ``discovery_responder`` | looks for another hospital's patient in the index and in the EHR |
| ``rehearsal`` | shows what the node would do with a hospital's own messages, and stores nothing |
| ``questions`` | asks the hospital once what each of its forms, flags and codes means |
| ``hl7`` | receives the HL7 v2 feed |
| ``fhir`` | copies charts from the FHIR server |
| ``files`` | reads what files and the gateway's Patients say about their patient |
| ``statements`` | decides and applies what any of these says about a patient |
| ``identity`` | runs the master patient index, and matches charts between hospitals |
| ``gaps`` | exchanges the gaps of charts between hospitals, as ``gap_messages`` |
| ``unserved`` | reports the records whose hospital has left the network |
| ``sync_triggers`` | decides whether a consent, a treatment or an emergency requires a sync |
| ``stays`` | derives treatments from visits |
| ``progress`` | stores each chart's sync state, and its ``sync_problems`` |
"""
