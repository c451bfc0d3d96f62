"""Parsers for FHIR, C-CDA, HL7 v2, DICOM and documents, and the analysis of their content. They keep no state.

* ``fhir`` and ``hl7v2`` read and validate these standards, and ``dicom`` reads images' headers.
* ``conversion`` turns C-CDA and HL7 v2 into FHIR, and ``summary`` builds a patient summary from that.
* ``analysis`` finds what a file is about, with the ``document_types``.
* ``text_extraction`` gets the text of any document, through ``pdf_text``, ``rtf`` and ``markup``. ``pictures`` tells
  a logo from a scan. ``xml_tree`` parses XML within limits.
* ``xlsx`` reads workbooks. ``pack_tables`` and ``lot_lists`` read a pharmacy's tables.
"""
