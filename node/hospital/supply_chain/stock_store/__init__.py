"""A member's private stock store, ``book.db``. ``store`` opens it, and ``file`` has its schema."""
