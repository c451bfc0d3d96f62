"""``caretrace product``: track and trace of medicines and devices.

``product`` has the command group. ``queries`` verifies and lists goods, ``operations`` changes them on the ledger,
``epcis`` exchanges events, and ``catalog`` imports product names. ``packs`` has the options that select goods,
and ``patients`` names who got them.
``recalls`` recalls a lot, and ``lots`` lists and recalls all of a product. ``traces`` shows a pack's history,
``suspect_packs`` reports possible fakes, and ``implant_entries`` lists and corrects a patient's implants.
"""
