"""Parsers for FHIR, C-CDA, HL7 v2, DICOM and documents, and the analysis of their content. They keep no state."""
