"""HL7 v2: ``parser`` reads messages, ``events`` finds what they report, and ``ack`` writes acknowledgements."""
