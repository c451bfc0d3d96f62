"""``caretrace audit``: audit trails and the hospital's access log.

``audit`` has the command group and the reports. ``source`` configures a log source, ``log_import`` imports its files,
and ``verify_log`` checks the access log against its checkpoints.
``blocks`` lists an exported ledger without a node, through ``export_listing``. ``study`` lists what a study has
received, and ``study_disclosures`` finds the exports that a patient's trail has no entry for.
``other_charts`` finds the further charts that an accounting of disclosures must cover. ``totals`` counts a
hospital's patients, records and reads.
"""
