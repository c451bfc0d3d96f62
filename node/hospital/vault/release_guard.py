"""Makes older releases refuse a store, and its backups, if they would serve what is wrong or must stay closed.

A release refuses a database whose ``user_version`` it does not know. That version follows from *marks*: rows that say
that the store has had some kind of data. All marks are of the kind ``derived``, whatever they are about. Waiting rows
of the kind ``INBOX`` raise the version too, without a mark.

To add one, name its row here and give it a version in ``_VERSION_BY_ROW``. Call ``store_marks.mark_store`` before
storing the data. A new version also needs ``marked_version`` in ``rows``, and its sentence in docs/spec/store.md.
"""

import sqlite3
from collections.abc import Iterable

from node.hospital.vault.rows import RowKeyFile, lookup_tag_range, row_kind, row_lookup_tag

DERIVED_MARK = "derived-00"
"""The store has had derived records. Release 0.7.0 would serve the facts of excluded documents."""
EXCERPT_MARK = "derived-01"
"""The store has had excerpts. Release 0.8.0 would serve a narrative with an excluded or erased fact."""
LINK_PAGE_MARK = "derived-02"
"""The store has pages of links. Release 0.8.0 reads none, and would serve a document with an erased fact."""
ORDER_MARK = "derived-03"
"""The store has events of HL7 v2 orders that release 0.8.0 cannot decode. It would leave stopped orders active."""
RETRACTION_MARK = "derived-04"
"""The store has had retractions without their messages. Release 0.9.0 would undo them when it converts again."""
QUOTATION_MARK = "derived-05"
"""The store has had quotations. Release 0.9.0 would serve an earlier value whose message is excluded or erased."""
DEATH_MARK = "derived-06"
"""The store has had statements of a death. One that release 0.9.0 takes back would return after the next upgrade."""
OPT_OUT_MARK = "derived-07"
"""The store has had opt-outs of the EHR. Release 0.10.0 would ignore them or, with other settings, never end them."""
NAMED_MATCH_MARK = "derived-08"
"""The store has had named matches at hospitals that are no partners. Release 0.10.0 would ignore their exclusions."""
RECIPIENT_MARK = "derived-0a"
"""The store has had corrected recipients or those of members' goods. Release 0.11.1 would tell the wrong patients."""
NAMED_FORM_MARK = "derived-0e"
"""The store has had opt-outs on a hospital's own forms. Release 0.11.1 would end one when it is sent again."""
INBOX = "inbox"
"""The kind of the waiting HL7 v2 messages. Release 0.8.0 would ignore their protections and their gaps."""

# Release 0.7.0 knows schema version 0, 0.8.0 knows 1, 0.8.1 to 0.9.1 know 2, and 0.9.2 and 0.10.0 know 3.
# The highest one here is ``SCHEMA.marked_version``.
_VERSION_BY_ROW = {
    DERIVED_MARK: 1,
    EXCERPT_MARK: 2,
    LINK_PAGE_MARK: 2,
    ORDER_MARK: 2,
    RETRACTION_MARK: 3,
    QUOTATION_MARK: 3,
    DEATH_MARK: 3,
    OPT_OUT_MARK: 4,
    NAMED_MATCH_MARK: 4,
    RECIPIENT_MARK: 5,
    NAMED_FORM_MARK: 5,
}
_VERSION_BY_KIND = {INBOX: 2}


def required_schema_version(database: sqlite3.Connection, keys: RowKeyFile) -> int:
    """Return the lowest schema version whose releases respect all rows. This decrypts none."""
    by_tag = {row_lookup_tag(keys.index_key, name): version for name, version in _VERSION_BY_ROW.items()}
    query = f"SELECT tag FROM items WHERE tag IN ({', '.join('?' * len(by_tag))})"  # noqa: S608
    versions = [by_tag[tag] for (tag,) in database.execute(query, [*by_tag])]
    for kind, version in _VERSION_BY_KIND.items():
        if database.execute("SELECT 1 FROM items WHERE tag > ? AND tag < ? LIMIT 1", lookup_tag_range(kind)).fetchall():
            versions.append(version)
    return max(versions, default=0)


def may_change_schema_version(names: Iterable[str]) -> bool:
    """Tell whether adding or removing some rows needs ``update_schema_version``."""
    return any(name in _VERSION_BY_ROW or row_kind(name) in _VERSION_BY_KIND for name in names)


def update_schema_version(database: sqlite3.Connection, keys: RowKeyFile) -> None:
    """Give a database its required version, in the current transaction. An emptied inbox lowers it again."""
    version = required_schema_version(database, keys)
    if database.execute("PRAGMA user_version").fetchall() != [(version,)]:
        database.execute(f"PRAGMA user_version = {version}")
