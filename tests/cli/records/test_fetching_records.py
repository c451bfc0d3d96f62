import json
import re
import socket
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from caretrace.client import fetching
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.fetching import (
    ask_node_to_copy_record,
    fetch_ciphertext,
    open_resumable_download,
    retry_on_transient_errors,
)
from caretrace.client.http import Json, NodeClient
from cli.command import TerminalFeedback
from tests.support.program import PATIENCE_S
from tests.support.raw_server import Behaviour, answering, raw_server, read_head

CIPHERTEXT = bytes(range(256)) * 4096
RECORD = "r-abc"
ACCESS = "a-abc"


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetching, "_PAUSE_S", 0.01)


def giving(content: bytes, breaks_after: int, starts: list[int]) -> Behaviour:
    """A node that gives what it is asked for, and breaks every answer off after so many bytes."""

    def behave(connection: socket.socket) -> None:
        asked = re.search(rb"Range: bytes=([0-9]+)-", read_head(connection))
        start = int(asked[1]) if asked else 0
        size = len(content)
        starts.append(start)
        if start >= size:
            head = f"HTTP/1.1 416 X\r\nContent-Range: bytes */{size}\r\nContent-Length: 0\r\n\r\n"
        else:
            place = f"Content-Range: bytes {start}-{size - 1}/{size}\r\n" if asked else ""
            head = f"HTTP/1.1 {206 if asked else 200} X\r\n{place}Content-Length: {size - start}\r\n\r\n"
        connection.sendall(head.encode() + content[start : start + breaks_after])

    return behave


def fetched(folder: Path, behave: Behaviour, patience_s: float = PATIENCE_S) -> bytes:
    """Let a command fetch a record to a folder; returns the ciphertext."""
    with raw_server(folder / "s", behave):
        try:
            with open_resumable_download(RECORD, folder / "scan.dcm") as file:
                node = NodeClient("south", folder / "s", PATIENCE_S)
                node.feedback = TerminalFeedback()
                fetch_ciphertext(node, ACCESS, file, patience_s)
                file.seek(0)
                return file.read()
        finally:
            (folder / "s").unlink()


def refusal(call: Callable[[], object]) -> CareTraceError:
    with pytest.raises(CareTraceError) as caught:
        call()
    return caught.value


def test_however_often_the_way_breaks_each_byte_is_fetched_once(tmp_path: Path) -> None:
    starts: list[int] = []

    content = fetched(tmp_path, giving(CIPHERTEXT, 300_000, starts))

    assert content == CIPHERTEXT
    assert starts == [0, 300_000, 600_000, 900_000]
    assert list(tmp_path.iterdir()) == []


def test_a_later_command_goes_on_where_an_earlier_one_ended(tmp_path: Path) -> None:
    starts: list[int] = []
    first = refusal(lambda: fetched(tmp_path, giving(CIPHERTEXT, 300_000, starts), patience_s=-1))
    (kept,) = tmp_path.iterdir()
    kept_bytes = kept.read_bytes()
    mode = kept.stat().st_mode & 0o777

    content = fetched(tmp_path, giving(CIPHERTEXT, len(CIPHERTEXT), starts))

    assert "300000 bytes" in first.message
    assert (kept_bytes, mode) == (CIPHERTEXT[:300_000], 0o600)
    assert content == CIPHERTEXT
    assert starts == [0, 300_000]


def test_what_was_all_there_is_not_fetched_again(tmp_path: Path) -> None:
    (tmp_path / f".{RECORD}.sealed").write_bytes(CIPHERTEXT)

    assert fetched(tmp_path, giving(CIPHERTEXT, 1, [])) == CIPHERTEXT


@pytest.mark.parametrize("left", [b"x" * 10, b"x" * (len(CIPHERTEXT) + 1)])
def test_a_node_that_begins_anew_is_followed(tmp_path: Path, left: bytes) -> None:
    (tmp_path / f".{RECORD}.sealed").write_bytes(left)

    def from_the_beginning(connection: socket.socket) -> None:
        if len(left) > len(CIPHERTEXT):
            giving(CIPHERTEXT, len(CIPHERTEXT), [])(connection)
        else:
            answering("200 OK", CIPHERTEXT)(connection)

    assert fetched(tmp_path, from_the_beginning) == CIPHERTEXT


def test_a_node_that_does_not_give_the_beginning_is_not_asked_again(tmp_path: Path) -> None:
    only_the_end = answering("206 X", b"12345", "application/octet-stream", "Content-Range: bytes 5-9/10")
    answers = [only_the_end, answering("403 Forbidden", b'{"code": "consent.denied"}')]

    def in_turn(connection: socket.socket) -> None:
        answers.pop(0)(connection)

    error = refusal(lambda: fetched(tmp_path, in_turn))

    assert error.code == "node.bad_answer"


def test_who_is_refused_keeps_nothing_and_whose_permit_ended_keeps_all(tmp_path: Path) -> None:
    kept = tmp_path / f".{RECORD}.sealed"
    left = []
    for code in ("access.permit_ended", "consent.denied"):
        kept.write_bytes(CIPHERTEXT[:1000])
        problem = answering("403 Forbidden", f'{{"code": "{code}"}}'.encode())
        assert refusal(lambda problem=problem: fetched(tmp_path, problem)).exit_code is Exit.REFUSED
        left.append(kept.exists())

    assert left == [True, False]


def test_a_copy_comes_on_though_whoever_has_it_breaks_off_on_the_way(tmp_path: Path) -> None:
    size = 3 << 20
    told = []
    answers = [
        ("200 OK", {"record": RECORD, "member": "west", "bytes": size, "fetched": 1 << 20}),
        ("503 X", {"code": "custodian.unreachable"}),
        ("200 OK", {"record": RECORD, "member": "west", "bytes": size, "fetched": size}),
    ]

    def behave(connection: socket.socket) -> None:
        status, content = answers[len(told)]
        told.append(status)
        answering(status, json.dumps(content).encode())(connection)

    with raw_server(tmp_path / "s", behave):
        said = ask_node_to_copy_record(NodeClient("west", tmp_path / "s", PATIENCE_S), RECORD, PATIENCE_S)

    assert (said["bytes"], len(told)) == (size, 3)


def test_a_node_that_never_answers_is_named_at_once(tmp_path: Path) -> None:
    with open_resumable_download(RECORD, tmp_path / "out") as file:
        error = refusal(lambda: fetch_ciphertext(NodeClient("south", tmp_path / "none", PATIENCE_S), ACCESS, file, 60))

    assert error.code == "node.not_reachable"


def test_of_two_commands_for_one_record_and_folder_the_second_is_told(tmp_path: Path) -> None:
    def again() -> None:
        with open_resumable_download(RECORD, tmp_path / "b"):
            raise AssertionError("only one may write")

    with open_resumable_download(RECORD, tmp_path / "a") as file:
        error = refusal(again)
        file.write(b"goes on")

    assert error.code == "record.being_read"


def test_what_is_sent_and_fetched_is_told_on_a_terminal_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "scan.dcm").write_bytes(CIPHERTEXT * 3)
    told = []
    for is_terminal in (False, True):
        monkeypatch.setattr(sys.stderr, "isatty", lambda is_terminal=is_terminal: is_terminal)
        with raw_server(tmp_path / "n", answering("202 Accepted", b"{}")), (tmp_path / "scan.dcm").open("rb") as file:
            node = NodeClient("north", tmp_path / "n", PATIENCE_S)
            node.feedback = TerminalFeedback()
            node.upload("/v1/records", file, len(CIPHERTEXT) * 3, Json)
        (tmp_path / "n").unlink()
        fetched(tmp_path, giving(CIPHERTEXT, len(CIPHERTEXT), []))
        told.append(capsys.readouterr().err)

    assert told[0] == ""
    assert "sent 0 of 3 MiB" in told[1]
    assert "fetched 0 of 1 MiB" in told[1]
    assert told[1].endswith("\r")


def test_what_fails_in_passing_is_asked_again_and_a_refusal_is_not() -> None:
    answers = [CareTraceError("custodian.unreachable", "gone"), CareTraceError("node.cut_short", "gone"), "the key"]
    refusals = [CareTraceError("consent.denied", "no"), "never asked for"]

    def next_of(left: list[CareTraceError | str]) -> str:
        answer = left.pop(0)
        if isinstance(answer, CareTraceError):
            raise answer
        return answer

    assert retry_on_transient_errors(lambda: next_of(answers), 60) == "the key"
    assert refusal(lambda: retry_on_transient_errors(lambda: next_of(refusals), 60)).code == "consent.denied"
    assert refusals == ["never asked for"]
