"""The HL7 v2 feed (docs/operating/hl7.md).

``mllp`` receives messages, and ``adt`` handles each. ``message_store`` stores those with clinical content.
"""
