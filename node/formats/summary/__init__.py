"""Builds the sections of ``$summary``, an International Patient Summary (IPS), by ``node.summary_definition``.

``sections`` sorts the ``entries``. ``medicines`` decides which are current, ``repeats`` finds those that say the same,
and ``narrative`` writes their text. ``node/web/pages/summary`` has the same rules for the pages.
"""
