"""``caretrace members``: governance of the network's member organisations.

``members`` has the command group. ``governance``, ``officers``, ``key_rotation``, ``invite``, ``sharing`` and
``recover`` have further commands. ``transactions`` signs with an organisation's or its officers' keys.
``upgrades`` plans protocol upgrades, and ``options`` has shared options.
"""
