"""The path of ``caretrace.merkle`` in release 0.5.0."""

from caretrace.old_paths import alias_moved_package

alias_moved_package(__name__)
