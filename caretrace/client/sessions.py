"""Gives each operation of a long-lived client a session of its own, so that none relies on stale data."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from typing import override

from caretrace.client.behind import describe_old_state, known_until, marking_errors_of_old_state
from caretrace.client.errors import CareTraceError, Exit, converting_coded_errors
from caretrace.client.feedback import Feedback
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.resending import resend_leftover_transactions
from caretrace.client.session import Session
from caretrace.client.wallet import PassphraseSource
from caretrace.keys.keyfile import KeyFile

Passphrase = str | bytes | Callable[[str], str | bytes]
"""A passphrase, or a function that returns the one for a key's name."""


class DecryptedKeyCache(PassphraseSource):
    """Decrypts each key once, because key derivation is deliberately slow, and keeps its secrets in memory."""

    def __init__(self, passphrase: Passphrase | None) -> None:
        """Use a passphrase, or else ``$CARETRACE_PASSPHRASE``."""
        self._passphrase = os.environb.get(b"CARETRACE_PASSPHRASE") if passphrase is None else passphrase
        self._opened: dict[tuple[bytes, ...], dict[str, bytes]] = {}

    @property
    @override
    def is_given(self) -> bool:
        """Whether there is a passphrase, or a function for it."""
        return bool(self._passphrase)

    @override
    def of(self, name: str) -> bytes:
        """Return the passphrase of a key.

        Raises:
            CareTraceError: there is none.
        """
        given = self._passphrase(name) if callable(self._passphrase) else self._passphrase
        if not given:
            hint = "Client(..., passphrase=...), or set CARETRACE_PASSPHRASE"
            raise CareTraceError(
                "passphrase.needed", f"the key {name} has a passphrase", exit_code=Exit.USAGE, hint=hint
            )
        return given.encode() if isinstance(given, str) else given

    @override
    def open(self, key_file: KeyFile, name: str) -> dict[str, bytes]:
        """Return the secrets of a key file.

        Raises:
            KeyFileError, CareTraceError: as for any source of passphrases.
        """
        # Not by name: a rotation puts other keys under the same name.
        public = tuple(key_file.public.values())
        secrets = self._opened.get(public) or super().open(key_file, name)
        self._opened[public] = secrets
        return secrets

    def forget(self) -> None:
        """Drop the secrets."""
        self._opened.clear()


@dataclass(frozen=True)
class SessionFactory:
    """What all sessions of a client share. ``signer`` is the name of a key; None stands for the wallet's only one."""

    locator: NodeAndWalletLocator
    signer: str | None
    keys: DecryptedKeyCache
    feedback: Feedback
    timeout_s: float

    @contextmanager
    def open(self) -> Iterator[Session]:
        """Yield a new session, after sending the transactions that wait in the wallet's outbox.

        If the node may be behind, a note says so afterwards.

        Raises:
            CareTraceError: for each error of the block that has a stable code.
        """
        session = Session(self.locator, self.keys, self.feedback, self.timeout_s, waits=True)
        session.asker = self.signer or ""
        try:
            with converting_coded_errors(), marking_errors_of_old_state(session):
                resend_leftover_transactions(session)
                session.freshness.known_until = None  # Those responses are not part of the result.
                yield session
            if moment := known_until(session):
                self.feedback.note(describe_old_state(session, moment))
        except CareTraceError as error:
            # A program that catches our errors must still end on Ctrl-C.
            if error.exit_code is Exit.INTERRUPTED:
                raise KeyboardInterrupt from error
            error.use_library_message()
            raise
