"""The records that this member holds, and its indexes of them.

``held_records`` decrypts records, ``scrubbing`` and ``inspection`` check them, and ``erasure`` destroys them.
``search_index`` finds them by type and date, ``identity_index`` by their facts, and ``derivation_table`` by original.
``part_links`` says which records belong together, and ``chart_groups`` which are alike to a patient's rules.
"""
