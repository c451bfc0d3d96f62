"""Converts C-CDA documents and HL7 v2 messages to FHIR R4 resources (docs/spec/conversion.md).

``originals`` chooses the mapper, and ``facts`` has what mappers return. Begin with ``cda`` or ``hl7_messages``: the
modules with the same prefix serve them. ``datatypes``, ``excerpts``, ``placeholders``, ``sensitive_allergies`` and
``stays`` serve both.
"""
