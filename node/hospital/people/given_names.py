"""Stores the names that a patient gives to other people, such as her carers, so that her other devices show them too.

Her pages encrypt the list to her own key, and merge it with their copy (``node/web/js/given_names.js``). The node
cannot open it. Each of her browsers sends its copy again, so a lost row comes back.

A hospital does not tell her a delegate's name from its own files. She alone signs a delegation, so she could learn the
name of any DID that way.
"""

from node.hospital.vault.table_rules import BY_PATIENT, Erase, Merge, prefer_own
from node.hospital.vault.tables import Table

GIVEN_NAMES = Table(
    "givennames",
    BY_PATIENT,
    bytes,
    content="the names that a patient gives to other people, encrypted to her key",
    on_damage="rebuild",
    at_merger=Merge(prefer_own),
    at_forget=Erase(),
    after_restore="backup",
)
