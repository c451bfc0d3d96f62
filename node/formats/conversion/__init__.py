"""Converts C-CDA documents and HL7 v2 messages to FHIR R4 resources (docs/spec/conversion.md).

``originals`` chooses the mapper, and ``facts`` has what mappers return. ``cda`` maps entries with ``cda_values``,
``cda_dosage`` and ``cda_narrative``. ``hl7_messages`` and ``hl7_results`` map segments with ``hl7_values``.
``datatypes`` and ``placeholders`` serve both formats. ``genetics`` separates genetic entries from the others.
"""
