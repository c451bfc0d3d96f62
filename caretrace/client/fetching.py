"""Fetches a record's ciphertext, and resumes after a broken connection.

The ciphertext is stored in a private, hidden file beside the output file, and is decrypted only when it is complete.
A later read of the same record to the same folder continues where this one stopped, even with another permit.
"""

import fcntl
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

from caretrace.answers.record import CopyProgress
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.feedback import MIB, ProgressMeter
from caretrace.client.http import Json, NodeClient, convert_response
from caretrace.operations.access import CIPHERTEXT
from caretrace.operations.record import COPY_RECORD

_PAUSE_S = 0.5
# Temporary errors, after which the same request is sent again: the node restarts, or a connection breaks.
TRANSIENT_ERRORS = {
    "custodian.unreachable",
    "http.busy",
    "node.cut_short",
    "node.not_reachable",
    "node.timeout",
    "vault.unreachable",
}
# After these errors and exit codes, the partial file stays for the next read. Otherwise it is removed.
_ERRORS_THAT_KEEP = TRANSIENT_ERRORS | {"access.permit_ended", "system.error"}
_ENDS_THAT_KEEP = {Exit.INTERRUPTED, Exit.NOT_COMMITTED, Exit.UNREACHABLE}


@contextmanager
def open_resumable_download(record: str, out: Path | None) -> Iterator[IO[bytes]]:
    """Open the file for a record's ciphertext, with what was fetched before. Without ``out``, the file is temporary.

    Raises:
        CareTraceError: another command fetches the same record to the same folder.
        OSError: nothing can be written there.
    """
    if out is None:
        with TemporaryFile() as file:
            yield file
        return
    path = out.with_name(f".{record}.sealed")
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    with open(descriptor, "r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CareTraceError(
                "record.being_read", f"another command is already fetching {record} to {out.parent}"
            ) from None
        keeps = False
        try:
            yield file
        except CareTraceError as error:
            keeps = error.exit_code in _ENDS_THAT_KEEP or error.code in _ERRORS_THAT_KEEP
            raise
        finally:
            if not keeps or not file.seek(0, os.SEEK_END):
                path.unlink(missing_ok=True)


def fetch_ciphertext(node: NodeClient, access: str, file: IO[bytes], retry_for_s: float) -> None:
    """Fetch the missing part of the ciphertext that an access permits, and append it to a file.

    After a temporary error, the client retries as long as new data arrives at least every ``retry_for_s``.

    Raises:
        CareTraceError: the node refused, or no data arrived for ``retry_for_s``. The message says how much is here.
    """
    path = CIPHERTEXT.path(access=access)
    _until_whole(
        node, lambda progress: _append(node, path, file, progress), lambda: file.seek(0, os.SEEK_END), retry_for_s
    )


def ask_node_to_copy_record(
    node: NodeClient, record: str, retry_for_s: float, *, replace_existing: bool = False, unit: str = "MiB"
) -> Json:
    """Have a node fetch a copy of a record for its member, with the same retries. Return the node's response.

    ``replace_existing`` fetches the copy again, to replace a damaged one. The progress line counts in ``unit``.

    Raises:
        CareTraceError: as for ``fetch_ciphertext``.
    """
    path = COPY_RECORD.path(record=record)
    response = Json()
    fetched = 0

    def go_on(progress: ProgressMeter) -> bool:
        nonlocal fetched
        response.update(node.post(path, {}, Json, anew="true" if replace_existing else None))
        copy = convert_response(response, CopyProgress)
        fetched = copy.fetched
        progress.tell(fetched // MIB, copy.bytes // MIB)
        return fetched == copy.bytes

    _until_whole(node, go_on, lambda: fetched, retry_for_s, unit)
    return response


def _until_whole(
    node: NodeClient,
    go_on: Callable[[ProgressMeter], bool],
    count: Callable[[], int],
    retry_for_s: float,
    unit: str = "MiB",
) -> None:
    """Call ``go_on`` until it returns that everything was fetched. ``count`` returns the number of fetched bytes."""
    # When new data last arrived. Until some has, the first error ends the download, even a temporary one.
    came_at = -inf
    with node.feedback.progress("fetched", unit) as progress:
        while True:
            before = count()
            broken = None
            try:
                if go_on(progress):
                    return
            except CareTraceError as error:
                broken = error
            have = count()
            if have > before:
                came_at = time.monotonic()
            if broken is None:
                continue
            if broken.code not in TRANSIENT_ERRORS or time.monotonic() - came_at > retry_for_s:
                if have:
                    broken.message += f"; {have} bytes of the ciphertext are here, and are not fetched again"
                raise broken
            time.sleep(_PAUSE_S)


def retry_on_transient_errors[T](send_request: Callable[[], T], retry_for_s: float) -> T:
    """Repeat a request after temporary errors, until it is answered. Repeating it must be harmless.

    Raises:
        CareTraceError: refused, or it still failed after ``retry_for_s``.
    """
    until_s = time.monotonic() + retry_for_s
    while True:
        try:
            return send_request()
        except CareTraceError as error:
            if error.code not in TRANSIENT_ERRORS or time.monotonic() > until_s:
                raise
        time.sleep(_PAUSE_S)


def _append(node: NodeClient, path: str, file: IO[bytes], progress: ProgressMeter) -> bool:
    """Append the data of one response to the file; return whether the file is complete."""
    have = file.seek(0, os.SEEK_END)
    with node.get_range(path, have) as rest:
        if rest.start and not have:
            raise CareTraceError("node.bad_answer", f"{node.name} does not send the beginning of the record")
        if rest.start != have:
            # The node's data does not continue the data here, so start from the beginning.
            have = file.seek(0)
            file.truncate()
            if rest.start:
                return False
        for piece in rest.chunks:
            file.write(piece)
            have += len(piece)
            progress.tell(have // MIB, rest.size_bytes // MIB)
        file.flush()
        return have == rest.size_bytes
