"""Keeps the records that are derived from C-CDA and HL7 v2 in step with their originals (docs/spec/conversion.md)."""
