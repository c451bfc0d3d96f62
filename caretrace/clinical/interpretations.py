"""The codes of HL7's ObservationInterpretation in FHIR R4, which table 0078 of HL7 v2 shares."""

INTERPRETATION_CODES = frozenset(
    {
        *("N", "A", "AA", "H", "HH", "HU", "H>", "L", "LL", "LU", "L<"),  # Normality.
        *("EX", "HX", "LX"),  # Thresholds.
        *("B", "W", "U", "D"),  # Change.
        *("S", "I", "R", "NS", "MS", "VS", "SDD", "NCL", "SYN-R", "SYN-S"),  # Susceptibility.
        *("POS", "NEG", "DET", "ND", "IND", "E", "RR", "NR", "WR"),  # Detection and reactivity.
        *("<", ">", "AC", "IE", "QCF", "TOX"),  # Why there is no exact result.
        *("EXP", "UNE", "CAR", "Carrier", "HM", "OBX"),
    }
)
"""All but the abstract ones. Laboratories still send the deprecated ones."""
