"""The archive of certified blocks in a folder of backups (docs/spec/archive.md).

``segments`` has its format, and ``keys`` its encryption. ``writer`` adds blocks within the limit of ``disk_space``,
``verification`` checks the files, ``gaps`` finds missing ones, and ``bucket`` copies them. ``status`` tells the node
the result. ``node.runtime.block_sources`` supplies the blocks, and ``node.runtime.ledger_rebuild`` executes them again.
"""
