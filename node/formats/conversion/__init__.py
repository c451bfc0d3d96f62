"""Converts C-CDA documents and HL7 v2 messages to FHIR R4 resources (docs/rules/conversion.md).

``originals`` chooses the mapper, ``settings`` has what the hospital says about its messages, and ``facts`` has what
mappers return. ``transfer`` brings that from the process that converts a large original.

* C-CDA: begin with ``cda``. ``cda_entries`` maps coded entries, with ``cda_values`` and ``cda_dosage``.
  ``cda_passages`` finds their narrative, ``cda_contradictions`` compares the two, and ``cda_narrative`` copies
  allergies that have no entry. ``cda_devices`` maps implants, and ``cda_parts`` names what no mapper has converted.
* HL7 v2: begin with ``hl7_messages``. ``hl7_results`` maps results, ``hl7_prescriptions`` and ``hl7_supply`` orders,
  and ``hl7_values`` fields. ``hl7_unread`` and ``hl7_unconverted`` keep the text that has no place in FHIR.
  ``wards`` decides which records of a stay get a ward's label.
* Both: ``datatypes``, ``also_sent``, ``excerpts``, ``placeholders``, ``sensitive_allergies``, ``stays`` and
  ``dispositions``.
* What a later message does to earlier facts: ``addenda``, ``cancellations``, ``changed_results``, ``retractions`` and
  ``ward_orders``.
* ``same_fact`` decides whether two resources state one fact, whichever way they came.
* Other originals: ``fhir_allergies`` redacts an allergy that has arrived as FHIR, and ``dicom_studies`` describes
  images.
"""
