"""Finds a patient's records at all their holders, and names what a reader misses.

``record_search`` selects them, as of the height that ``snapshot`` explains. ``search_messages`` has its requests,
``offered_records`` decides what it may name, and ``search_heap`` sorts. ``conversion_status`` tells what
only an original has, and ``chart_originals`` does so for a whole chart. ``listing_log`` logs each listing.
``decisions`` asks the release policy about a record, and ``chart_refusals`` about a whole chart. ``newest_records``
sorts for summaries, and ``added_charts`` serves clients that poll. ``served_details`` gives a reader the file names of
what they have read, if ``served_rules`` permits it.

Only a record's holder knows that it is closed. ``withheld`` asks and answers that, with ``withheld_messages`` and
``withheld_types``, and ``previous_release`` does so for older nodes. ``unlisted`` applies the answers to a clinician's
lists, and ``delegate_filter`` to all that a delegate or guardian sees.
"""
