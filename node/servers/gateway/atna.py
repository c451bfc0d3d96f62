"""Receives ATNA messages as syslog over TLS (RFC 5425), and passes them to the node for the hospital's access log.

ATNA is the IHE profile by which a hospital's systems report who has accessed what. Syslog has no acknowledgements, so a
sender never learns that a message was lost. The gateway therefore writes messages to a *spool* on disk, and deletes
them only after the node has stored them. A *client* is a sender, known by the names in its TLS certificate.

* Spooled messages are encrypted (``is_sealed``) for the member's public key, so a thief of the gateway's disk cannot
  read them. Those that arrive before the node has first sent that key are encrypted when it does.
* If the spool is full, the gateway stops reading from that client and waits for room. The messages that wait are lost
  only if the gateway stops meanwhile.
* A *gap* is a period in which messages may have been lost: the gateway was down or had no room, or a connection broke
  or was ended early. Gaps are spooled too, and the node stores them, so that a silent period does not look like one
  without accesses.
* A connection may break long before the gateway notices. So its gap begins when its last bytes came.
* A crash cannot record itself. So the gateway stores the time every ten seconds, with the cause ``crash``. An orderly
  stop changes the cause to ``restart``. The next start turns that row into a gap of all clients.
* The spool is in no backup. A new one may replace one that was lost with its messages, so it begins with a gap from
  time 0. The node lets that begin at each client's last delivery.
* At a stop, the gateway half-closes each connection and reads what is still on its way. It resets a connection that the
  client keeps open, so that the client's next write fails and can be repeated.

Example: the gateway stores the time at 10:00:00, is killed at 10:00:07, and starts at 10:05:00. The node then gets the
spooled messages, and a gap from 10:00:00 to 10:05:00 with the cause ``crash``.
"""

import logging
import math
import re
import socket
import sqlite3
import struct
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Lock
from typing import Any

import trio

from caretrace.keys.encryption import seal_at_rest
from caretrace.keys.server_certificate import ServerCertificate
from node.hospital.access_log.entries import GAP_CAUSES, Gap, GapCause
from node.hospital.access_log.ingest import GAPS, MESSAGES, QUEUE_KEY, QUEUED, GapReport, Messages, QueueKey, Report
from node.servers.api.responses import ProblemError
from node.servers.gateway.token_socket import TokenSocketClient
from storage.sqlite import FileSchema, compact

log = logging.getLogger("caretrace.gateway")

MESSAGE_BYTES_MAX = 1 << 20
WAITING_BYTES_MAX = 1 << 30
"""For each client. Above it, the gateway stops reading from that client."""
CONNECTIONS_MAX = 256
HANDSHAKE_S = 10.0
RETRY_S = 10.0
KEY_EVERY_S = 600.0
ALIVE_EVERY_S = 10.0
QUIET_S = 1.0
CLOSING_S = 5.0
"""When the gateway stops, it reads until a sender has closed or was quiet for ``QUIET_S``, and at most this long."""
# How many reads of one connection may wait in memory for the disk. Then the gateway stops reading.
_PIECES_MAX = 256
# A request to the node ends at this size, or at this number of messages.
_BATCH_BYTES = 2 << 20
_BATCH_MESSAGES = 1000
_LENGTH = re.compile(rb"([1-9][0-9]{0,9}) ")
_END = re.compile(rb"</(?:\w{1,40}:)?AuditMessage\s{0,40}>")
_BETWEEN = re.compile(rb"[\s\0]*")
_TABLES = """
CREATE TABLE IF NOT EXISTS messages (number INTEGER PRIMARY KEY, client TEXT NOT NULL, message BLOB NOT NULL);
CREATE INDEX IF NOT EXISTS by_client ON messages (client);
"""
_SIZES = "SELECT client, sum(length(message)) FROM messages GROUP BY client"
_PLAIN = "SELECT number, message FROM messages WHERE NOT is_sealed AND number > ? ORDER BY number LIMIT 100"


def _add_encryption(connection: sqlite3.Connection) -> None:
    """``member`` has one row, from when the node has first answered and all earlier messages were encrypted."""
    connection.execute("ALTER TABLE messages ADD COLUMN is_sealed INTEGER NOT NULL DEFAULT 0")
    connection.execute("CREATE TABLE member (id INTEGER PRIMARY KEY, key BLOB NOT NULL)")


def _add_gaps(connection: sqlite3.Connection) -> None:
    """``listening`` has one row: the last time at which the gateway listened, and the cause if that is the end."""
    connection.execute("CREATE TABLE listening (id INTEGER PRIMARY KEY, time_ms INTEGER NOT NULL, cause TEXT NOT NULL)")
    connection.execute("CREATE TABLE gaps (client TEXT NOT NULL, from_ms INTEGER, to_ms INTEGER, cause TEXT NOT NULL)")


_SCHEMA = FileSchema(_TABLES, (_add_encryption, _add_gaps))


def split_syslog_messages(data: bytes) -> tuple[list[bytes], bytes]:
    """Return the complete messages at the start of some bytes, and the rest.

    A message begins with its length (RFC 5425). Without a length, as OpenEMR sends it, it ends with its XML.

    Raises:
        ValueError: the first message is too large.
    """
    messages = list[bytes]()
    at = 0
    while True:
        between = _BETWEEN.match(data, at)
        start = at = between.end() if between else at
        if length := _LENGTH.match(data, at):
            start = length.end()
            end = length.end() + int(length[1])
        else:
            closing = _END.search(data, at)
            end = closing.end() if closing else len(data) + 1
        if end - start > MESSAGE_BYTES_MAX and not messages:
            raise ValueError(f"a message is larger than {MESSAGE_BYTES_MAX} bytes")
        if end > len(data) or end - start > MESSAGE_BYTES_MAX:
            return messages, data[at:]
        messages.append(data[start:end])
        at = end


class AtnaSpool:
    """The messages that the node does not have yet. A client is the names in its certificate, one in each line."""

    def __init__(self, path: Path) -> None:
        """Open or create the file."""
        self._connection = _SCHEMA.open(path)
        self._lock = Lock()
        self._bytes = Counter[str](dict(self._connection.execute(_SIZES).fetchall()))
        self._key: bytes = (self._connection.execute("SELECT key FROM member").fetchone() or (b"",))[0]

    @property
    def has_key(self) -> bool:
        """Whether new messages are encrypted."""
        return bool(self._key)

    def set_encryption_key(self, key: bytes) -> None:
        """Encrypt new messages for the member's key, and also those that came before the gateway knew one."""
        with self._lock:
            if key == self._key:
                return
            after = 0
            while rows := self._connection.execute(_PLAIN, (after,)).fetchall():
                encrypted = [(seal_at_rest(key, message, QUEUED), row_id) for row_id, message in rows]
                with self._connection:
                    self._connection.executemany(
                        "UPDATE messages SET message = ?, is_sealed = 1 WHERE number = ?", encrypted
                    )
                after = rows[-1][0]
            self._bytes = Counter[str](dict(self._connection.execute(_SIZES).fetchall()))
            if not compact(self._connection):
                raise sqlite3.OperationalError("another program is reading the file")
            with self._connection:
                self._connection.execute("REPLACE INTO member VALUES (0, ?)", (key,))
            self._key = key

    def close(self) -> None:
        """Close the file."""
        with self._lock:
            self._connection.close()

    def clients(self) -> list[str]:
        """Return the clients that have waiting messages."""
        with self._lock:
            return list(+self._bytes)

    def add(self, client: str, messages: Sequence[bytes]) -> None:
        """Store messages.

        Raises:
            sqlite3.Error: the disk is full, or too many messages of this client are waiting.
        """
        with self._lock:
            if self._bytes[client] > WAITING_BYTES_MAX:
                raise sqlite3.OperationalError(f"{WAITING_BYTES_MAX >> 20} MiB are waiting for the node")
            stored = [seal_at_rest(self._key, each, QUEUED) for each in messages] if self._key else messages
            with self._connection:
                rows = ((client, each, self.has_key) for each in stored)
                self._connection.executemany("INSERT INTO messages VALUES (NULL, ?, ?, ?)", rows)
            self._bytes[client] += sum(map(len, stored))

    def oldest(self, client: str) -> tuple[list[int], Messages]:
        """Return a client's oldest messages, and their row ids."""
        row_ids = list[int]()
        found = Messages(client.split("\n"), [])
        size = 0
        query = "SELECT number, message, is_sealed FROM messages WHERE client = ? ORDER BY number LIMIT ?"
        with self._lock:
            rows = self._connection.execute(query, (client, _BATCH_MESSAGES))
            while size < _BATCH_BYTES and (row := rows.fetchone()):
                row_ids.append(row[0])
                (found.sealed if row[2] else found.messages).append(row[1])
                size += len(row[1])
            rows.close()
        return row_ids, found

    def remove(self, client: str, row_ids: Sequence[int], sent: Messages) -> None:
        """Remove messages that the node has stored."""
        with self._lock:
            with self._connection:
                self._connection.executemany("DELETE FROM messages WHERE number = ?", zip(row_ids))
            self._bytes[client] -= sum(map(len, (*sent.messages, *sent.sealed)))

    def mark_started(self, now_ms: int) -> None:
        """Store the time since the gateway last listened as a gap of all clients."""
        with self._lock, self._connection:
            self._connection.execute("INSERT OR IGNORE INTO listening VALUES (0, 0, 'crash')")
            self._connection.execute(
                "INSERT INTO gaps SELECT '', time_ms, max(time_ms, ?), cause FROM listening", (now_ms,)
            )
            self._connection.execute("REPLACE INTO listening VALUES (0, ?, 'crash')", (now_ms,))

    def mark_listening(self, now_ms: int, cause: GapCause) -> None:
        """Store that the gateway has listened until now, and the cause of the gap if it stores nothing more."""
        with self._lock, self._connection:
            self._connection.execute("REPLACE INTO listening VALUES (0, ?, ?)", (now_ms, cause))

    def add_gap(self, client: str, gap: Gap) -> None:
        """Store a gap of one client."""
        with self._lock, self._connection:
            self._connection.execute(
                "INSERT INTO gaps VALUES (?, ?, ?, ?)", (client, gap.from_ms, gap.to_ms, gap.cause)
            )

    def gaps(self) -> list[tuple[int, GapReport]]:
        """Return the gaps that the node does not have yet, each with its row id."""
        with self._lock:
            rows = self._connection.execute("SELECT rowid, * FROM gaps").fetchall()
        return [(row_id, GapReport(client.splitlines(), Gap(*gap))) for row_id, client, *gap in rows]

    def remove_gap(self, row_id: int) -> None:
        """Remove a gap that the node has stored."""
        with self._lock, self._connection:
            self._connection.execute("DELETE FROM gaps WHERE rowid = ?", (row_id,))


class _Sender:
    """A client's connection, which can be ended so that the client loses nothing."""

    def __init__(self, plain: trio.SocketStream, certificate: ServerCertificate) -> None:
        self._plain = plain
        # Many senders close the connection without ending TLS first.
        self._stream = trio.SSLStream(plain, certificate.context(), server_side=True, https_compatible=True)
        self._waiting = trio.CancelScope()
        self._closes_at = math.inf
        self._has_closed = False

    async def identify(self) -> str:
        """Do the TLS handshake, and return the names in the client's certificate, one in each line.

        Raises:
            trio.BrokenResourceError, trio.TooSlowError: it has failed.
        """
        self._waiting = trio.CancelScope(deadline=min(trio.current_time() + HANDSHAKE_S, self._closes_at))
        with self._waiting:
            await self._stream.do_handshake()
        if self._waiting.cancelled_caught:
            raise trio.TooSlowError
        return "\n".join(_names_in(self._stream.getpeercert()))

    async def half_close_on_stop(self, stop: trio.Event) -> None:
        """Once ``stop`` is set, half-close the connection. A sender that notices then closes its side.

        Do not end TLS first: rsyslog takes a connection with unread bytes for an open one.
        """
        await stop.wait()
        self._closes_at = trio.current_time() + CLOSING_S
        self._waiting.deadline = trio.current_time() + QUIET_S
        with suppress(trio.BrokenResourceError, trio.BusyResourceError, trio.ClosedResourceError):
            await self._plain.send_eof()

    async def receive(self) -> bytes:
        """Return the next bytes; none if the client has closed, or is quiet after the half-close.

        Raises:
            trio.TooSlowError: the client still sends, although the grace period is over.
        """
        if trio.current_time() > self._closes_at:
            raise trio.TooSlowError
        quiet_at = math.inf if self._closes_at == math.inf else trio.current_time() + QUIET_S
        self._waiting = trio.CancelScope(deadline=quiet_at)
        data = b""
        with self._waiting:
            data = bytes(await self._stream.receive_some())
            self._has_closed = not data
        return data

    def close(self) -> None:
        """Close now. If the client has not closed, reset the connection.

        Its next write then fails, and it can repeat it. After a normal close, that write would succeed and be lost.
        """
        if not self._has_closed:
            self._plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._plain.socket.close()


class SyslogReceiver:
    """Receives messages into the spool, and sends them from there to the node."""

    def __init__(
        self, certificate: ServerCertificate, spool: AtnaSpool, node: TokenSocketClient, wall_ms: Callable[[], int]
    ) -> None:
        """Accept the clients that ``certificate`` accepts."""
        self._certificate = certificate
        self._spool = spool
        self._node = node
        self._wall_ms = wall_ms
        self._arrived = trio.Event()
        self._connections = Counter[str]()
        self._stop = trio.Event()
        self._unstored = 0

    async def run(self, listener: trio.SocketListener, stop: trio.Event) -> None:
        """Work until ``stop`` is set. Then end each connection, store what it has brought, and return."""
        self._stop = stop
        await self._note(self._spool.mark_started, self._wall_ms())
        async with trio.open_nursery() as connections:
            async with trio.open_nursery() as working:
                working.start_soon(self._forward)
                working.start_soon(self._show_life)
                working.start_soon(partial(trio.serve_listeners, self._serve, [listener], handler_nursery=connections))
                await stop.wait()
                working.cancel_scope.cancel()
            stopped_ms = self._wall_ms()
        await self._note_listening(stopped_ms, "restart")

    async def _show_life(self) -> None:
        while True:
            await trio.sleep(ALIVE_EVERY_S)
            await self._note_listening(self._wall_ms(), "crash")

    async def _note_listening(self, until_ms: int, cause: GapCause) -> None:
        # If messages wait for room, or were lost for lack of it, the next gap must begin before they came.
        if not self._unstored:
            await self._note(self._spool.mark_listening, until_ms, cause)

    async def _note(self, store: Callable[..., None], *arguments: object) -> None:
        try:
            await trio.to_thread.run_sync(store, *arguments)
        except sqlite3.Error as error:
            log.error("the gateway cannot store the times in which ATNA messages may be lost: %s", error)
        self._arrived.set()

    async def _note_gap(self, client: str, from_ms: int, cause: GapCause) -> None:
        log.warning("ATNA messages of %r may be lost: %s", client, GAP_CAUSES[cause])
        await self._note(self._spool.add_gap, client, Gap(from_ms, max(from_ms, self._wall_ms()), cause))

    async def _serve(self, plain: trio.SocketStream) -> None:
        address = ""
        with suppress(OSError):
            address = plain.socket.getpeername()[0]
        # Attack: a machine without a certificate opens connections until the real senders get none.
        if self._connections[address] >= CONNECTIONS_MAX:
            return
        self._connections[address] += 1
        sender = _Sender(plain, self._certificate)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(sender.half_close_on_stop, self._stop)
                try:
                    client = await sender.identify()
                except (trio.BrokenResourceError, trio.TooSlowError) as error:
                    log.warning("the ATNA connection of %s has failed: %r", address, error.__cause__ or error)
                else:
                    await self._take(sender, client)
                nursery.cancel_scope.cancel()
        finally:
            self._connections -= Counter([address])

    async def _take(self, sender: _Sender, client: str) -> None:
        # Reading goes on during a write to the disk, so that the next write takes all that has arrived meanwhile.
        arriving, arrived = trio.open_memory_channel[list[bytes]](_PIECES_MAX)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._store, client, arrived)
            with arriving:
                heard_ms, cause = await self._receive(sender, client, arriving)
        if cause:
            await self._note_gap(client, heard_ms, cause)

    async def _receive(
        self, sender: _Sender, client: str, to: trio.MemorySendChannel[list[bytes]]
    ) -> tuple[int, GapCause | None]:
        """Read a connection to its end. Return when its last bytes came, and why later ones may be lost, if so."""
        rest = b""
        heard_ms = self._wall_ms()
        cause: GapCause | None = None
        try:
            while data := await sender.receive():
                heard_ms = self._wall_ms()
                messages, rest = split_syslog_messages(rest + data)
                await to.send(messages)
        except trio.BrokenResourceError as error:
            log.warning("the ATNA connection of %r has failed: %r", client, error.__cause__ or error)
            cause = "cut"
        except trio.TooSlowError:
            cause = "cut"
        except ValueError:
            rest = b""
            cause = "too-large"
        sender.close()
        # The node refuses an incomplete message, and counts it.
        await to.send([rest] if rest else [])
        return heard_ms, cause

    async def _store(self, client: str, arrived: trio.MemoryReceiveChannel[list[bytes]]) -> None:
        async for messages in arrived:
            for _ in range(arrived.statistics().current_buffer_used):
                messages.extend(arrived.receive_nowait())
            if messages:
                await self._keep(client, messages)

    async def _keep(self, client: str, messages: Sequence[bytes]) -> None:
        """Store messages, and wait for room if there is none. If the gateway stops meanwhile, they are lost."""
        if await self._add(client, messages):
            return
        full_since_ms = self._wall_ms()
        self._unstored += 1
        while True:
            with trio.move_on_after(RETRY_S):
                await self._stop.wait()
            if await self._add(client, messages):
                self._unstored -= 1
                break
            if self._stop.is_set():
                log.error("%d ATNA messages of %r are lost, because the gateway stops", len(messages), client)
                break
        await self._note_gap(client, full_since_ms, "full")

    async def _add(self, client: str, messages: Sequence[bytes]) -> bool:
        try:
            await trio.to_thread.run_sync(self._spool.add, client, messages)
        except sqlite3.Error as error:
            log.error("ATNA messages of %r cannot be stored, so the gateway stops reading them: %s", client, error)
            return False
        self._arrived.set()
        return True

    async def _forward(self) -> None:
        retry_at: dict[str, float] = {}
        key_at = gaps_at = -math.inf
        while True:
            self._arrived = trio.Event()
            if key_at <= trio.current_time():
                key_at = trio.current_time() + (KEY_EVERY_S if await self._fetch_key() else RETRY_S)
            if gaps_at <= trio.current_time() and not await self._send_gaps():
                gaps_at = trio.current_time() + RETRY_S
            clients = await trio.to_thread.run_sync(self._spool.clients)
            due = [each for each in clients if retry_at.get(each, 0) <= trio.current_time()]
            for client in due:
                try:
                    await self._send_oldest(client)
                except (ProblemError, sqlite3.Error) as error:
                    log.warning("ATNA messages from %r could not be forwarded to the node; retrying: %s", client, error)
                    retry_at[client] = trio.current_time() + RETRY_S
            if not due:
                with trio.move_on_after(RETRY_S):
                    await self._arrived.wait()

    async def _fetch_key(self) -> bool:
        try:
            response = await self._node.request_json("", "GET", QUEUE_KEY, QueueKey)
            await trio.to_thread.run_sync(self._spool.set_encryption_key, response.key)
        except (ProblemError, sqlite3.Error) as error:
            if not self._spool.has_key:
                log.warning("ATNA messages are stored unencrypted until the node has sent its public key: %s", error)
            return False
        return True

    async def _send_gaps(self) -> bool:
        are_sent = True
        for row_id, report in await trio.to_thread.run_sync(self._spool.gaps):
            try:
                await self._node.request_json("", "POST", GAPS, object, body=report)
                await trio.to_thread.run_sync(self._spool.remove_gap, row_id)
            except (ProblemError, sqlite3.Error) as error:
                log.warning("a gap in ATNA messages could not be reported to the node; retrying: %s", error)
                are_sent = False
        return are_sent

    async def _send_oldest(self, client: str) -> None:
        row_ids, oldest = await trio.to_thread.run_sync(self._spool.oldest, client)
        await self._node.request_json("", "POST", MESSAGES, Report, body=oldest)
        await trio.to_thread.run_sync(self._spool.remove, client, row_ids, oldest)


def _names_in(certificate: Any) -> list[str]:
    """Return the DNS names of a certificate; its common name only if it has none (RFC 5425, 5.2)."""
    names = [name for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"]
    common = [name for part in certificate.get("subject", ()) for kind, name in part if kind == "commonName"]
    return [name for name in names or common if "\n" not in name]
