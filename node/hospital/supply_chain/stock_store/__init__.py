"""A member's private stock store, ``book.db``. ``store`` opens it, and ``file`` has its schema.

Each other module has the tables of its name: ``catalog`` (product names), ``holdings``, ``shipments``, ``dispensings``,
``recalls``, ``keys`` (those that hold the goods) and ``outbox`` (messages to other members). ``old_recipients`` moves
the recipients that earlier releases kept here to the custody store.
"""
