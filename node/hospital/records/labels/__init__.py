"""Sensitivity labels, which the ledger knows only as keyed tags.

``service`` provides tags and exchanges keys, using ``keys``, ``tags``, ``usage`` and ``rules``. ``sensitive`` finds the
records that an exclusion of a topic would cover.
``patient_transfers`` fetches the keys of patients who have moved to this hospital.
"""
