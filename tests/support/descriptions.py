"""Decrypts a custodian's descriptions of records, as the reader's browser does."""

from caretrace.keys.encryption import Description, _open
from caretrace.protocol.codec import Form


def open_descriptions(sealing_secret, sealed, chain_id):
    plain = _open(sealing_secret, sealed, b"CARETRACE/described/1" + chain_id)
    return Form(tuple[Description, ...], 64 * 1024).decode(plain)
