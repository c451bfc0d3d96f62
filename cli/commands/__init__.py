"""The subcommands of ``caretrace``: one module or package for each.

``cli.main`` imports only the one that is run. A command's docstring is its ``--help`` text.
"""
