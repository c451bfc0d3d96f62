"""Backups of everything that exists only in a node's home: ciphertext, and sealed secrets (docs/adr/0044).

``backups`` creates, verifies and restores them, and ``mirror`` keeps them in a bucket. ``store_copy`` copies the store,
``shared_files`` the logs, and ``archive`` the rest. The last two use ``snapshots``, ``packing`` and ``sealing``.
``sets`` describes the folder of backups; a running node imports it without the library that seals.
"""
