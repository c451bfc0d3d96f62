"""``caretrace record``: clinical records.

``record`` has the command group. ``record_import`` ingests the files that ``bundle_reader`` parses, ``review`` finds
misclassified records, ``erasure`` erases or retains them, and ``export`` writes them to a folder. ``options`` has
shared options, and ``study_view`` the de-identified reads of studies.
"""
