"""Backups of everything that exists only in a node's home: ciphertext, and sealed secrets (docs/adr/0044).

``backups`` creates, verifies and restores them. ``archive`` packs and seals the secrets. ``sets`` describes the folder
of backups; a running node imports it without the library that seals.
"""
