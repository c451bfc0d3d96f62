"""HL7 FHIR R4: validates resources, and converts consents and audit trails.

``elements`` reads and validates the types of R4; ``scripts/generators`` writes its tables. ``file_formats`` reads a
file as a resource, and ``xml_resources`` converts FHIR XML. ``patient_matching`` finds whom a resource is about.
``meta`` finds what may be a misspelt label.
``consent``, ``audit_event`` and ``search`` present the ledger as FHIR.

``privacy_choices`` reads a patient's choices from a hospital's ``consent_forms``, or by their ``form_subjects``.
``r4_conversion`` rewrites other versions of FHIR, ``relevance`` ranks resources for a chart, and ``modifiers`` finds
what may change their meaning. ``narrative_names`` names an entry whose code says nothing.
``mrn``, ``sections``, ``document_headers`` and ``extensions`` are shared with the other formats.
"""
