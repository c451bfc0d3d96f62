"""Turns delivered contents into records.

``service`` takes a ``request``, and ``planner`` decides what happens to each content. It finds similar records
(``chart_view``, ``fact_store``), and asks ``classification`` for categories, dates and labels. ``executor`` has
``uploads`` encrypt the content, and ``registrations`` keeps it until the ledger has decided.
"""
