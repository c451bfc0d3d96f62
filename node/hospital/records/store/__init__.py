"""The records that this member holds, and its indexes of them.

``held_records`` decrypts records, ``scrubbing`` and ``inspection`` check them, and ``erasure`` destroys them.
``search_index`` finds them by type and date, ``identity_index`` by their facts, and ``derivation_table`` by original.
``part_links`` says which records belong together, ``twins`` which state one fact, and ``chart_groups`` which are alike
to a patient's rules.

Pure rules: ``record_identity`` decides whether a resource repeats or corrects a record, and ``derivation_rules`` which
statement about a fact is current. ``shared_records`` finds what stays of a replaced document.

``id_checks`` and ``lost_exclusions`` deal with lost records. ``file_names`` stores the names of files, and
``doubts`` why a record may be private. ``ward_times`` says when a stay was on a sensitive ward. ``maintenance`` is the
store's background work.
"""
