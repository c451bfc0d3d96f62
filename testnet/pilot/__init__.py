"""The reference pilot: a test network that is connected as hospitals are that share records for treatment.

North sends HL7 v2 and C-CDA. South has a FHIR EHR and an ADT feed. Their patients have no keys.

``network``  its settings, its first vote, and its patients
``feeds``    sends histories as the two hospitals' systems do
``ehr``      South's EHR, a process of its own
"""
