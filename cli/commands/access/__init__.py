"""``caretrace access``: access requests for patients' records.

``access`` has the command group, ``ask`` requests a consent, and ``emergency`` has break-glass access.
"""
