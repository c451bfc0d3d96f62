"""What ``found``, ``join`` and ``members invite`` share: the draft of a genesis, and the talk between hospitals."""
