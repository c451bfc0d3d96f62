import io
import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from caretrace.client import http
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient
from cli.command import CommandError
from tests.support.patience import PATIENCE_S, taking_at_least
from tests.support.raw_server import Behaviour, answering, raw_server, read_head, saying


def node_at(path: Path, timeout_s: float = PATIENCE_S) -> NodeClient:
    return NodeClient("north", path, timeout_s)


def error_of(call: Callable[[], object]) -> CareTraceError:
    with pytest.raises(CareTraceError) as caught:
        call()
    return caught.value


def test_no_socket_means_not_reachable_and_says_what_to_do(tmp_path: Path) -> None:
    error = error_of(lambda: node_at(tmp_path / "node.sock").get("/v1/status", Json))

    assert (error.code, error.exit_code) == ("node.not_reachable", Exit.UNREACHABLE)
    assert "caretrace start" in str(error.hint)


def test_the_next_key_is_still_tried_after_another_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    answers = [
        answering("404 Not Found", b'{"code": "tx.not_committed"}'),
        answering("401 Unauthorized", b'{"code": "signature.unknown_key"}'),
        answering("200 OK", b'{"height": 7}'),
    ]
    old_key = (b"old", b"seed")
    next_key = (b"next", b"seed")
    signers = []

    def connect(_address, request_key, timeout_s):
        signers.append(request_key())
        return node_at(tmp_path / "s")._connection(timeout_s)

    monkeypatch.setattr(http, "_SignedConnection", connect)
    address = http.NodeUrl("http://127.0.0.1", "127.0.0.1", None, "")
    node = http.RemoteNodeClient(address, lambda: old_key, lambda: next_key, PATIENCE_S)

    def in_turn(connection: socket.socket) -> None:
        answers.pop(0)(connection)

    with raw_server(tmp_path / "s", in_turn):
        assert error_of(lambda: node.get("/", Json)).code == "tx.not_committed"
        assert node.get("/", Json) == {"height": 7}

    assert signers == [old_key, old_key, next_key]


def test_a_socket_that_a_dead_node_left_behind_means_not_reachable(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(tmp_path / "node.sock"))

    assert error_of(lambda: node_at(tmp_path / "node.sock").get("/", Json)).exit_code is Exit.UNREACHABLE


@pytest.mark.skipif(os.geteuid() == 0, reason="the superuser may open every socket")
def test_another_users_socket_means_not_reachable(tmp_path: Path) -> None:
    with raw_server(tmp_path / "node.sock", answering("200 OK", b"{}")):
        (tmp_path / "node.sock").chmod(0)
        error = error_of(lambda: node_at(tmp_path / "node.sock").get("/", Json))

    assert "another user" in error.message


def test_an_answer_is_read_and_the_query_escaped(tmp_path: Path) -> None:
    heads = []

    def behave(connection: socket.socket) -> None:
        heads.append(read_head(connection))
        connection.sendall(b'HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{"a": 1}')

    with raw_server(tmp_path / "s", behave):
        answer = node_at(tmp_path / "s").get("/v1/x", Json, patient="a&b=c", day=None, sensitivity=("R", "V"))

    assert answer == {"a": 1}
    assert heads[0].startswith(b"GET /v1/x?patient=a%26b%3Dc&sensitivity=R&sensitivity=V HTTP/1.1\r\n")


def test_a_problem_becomes_a_refusal_by_its_code(tmp_path: Path) -> None:
    body = b'{"code": "record.not_found", "detail": "no such record", "field": "record", "hint": "look", "title": "t"}'

    with raw_server(tmp_path / "s", answering("404 Not Found", body, "application/problem+json")):
        error = error_of(lambda: node_at(tmp_path / "s").get("/", Json))

    assert (error.code, error.message) == ("record.not_found", "no such record")
    assert (error.field, error.hint) == ("record", "look")
    assert error.exit_code is Exit.NOT_FOUND


def busy_at_first(times: int, wait: str, bodies: list[bytes]) -> Behaviour:
    """Read requests that end with ``!``. Refuse the first ones as a busy node does, and answer the others."""

    def behave(connection: socket.socket) -> None:
        data = b""
        while not data.endswith(b"!"):
            data += connection.recv(65_536)
        bodies.append(data.partition(b"\r\n\r\n")[2])
        status, body = ("429 Busy", '{"code": "mempool.full"}') if len(bodies) <= times else ("202 Accepted", "{}")
        head = f"HTTP/1.1 {status}\r\nRetry-After: {wait}\r\nContent-Length: {len(body)}\r\nConnection: close"
        connection.sendall(f"{head}\r\n\r\n{body}".encode())

    return behave


@pytest.fixture
def slept(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """The pauses that the client makes. They take no time."""
    pauses: list[float] = []
    monkeypatch.setattr(http, "time", SimpleNamespace(sleep=pauses.append, monotonic=time.monotonic, time=time.time))
    return pauses


def test_an_upload_is_sent_again_in_full_when_a_busy_node_says_so(
    tmp_path: Path, slept: list[float], caplog: pytest.LogCaptureFixture
) -> None:
    bodies = []
    content = io.BytesIO(b"skipped, sent!")
    content.seek(9)

    with raw_server(tmp_path / "s", busy_at_first(3, "3", bodies)):
        assert node_at(tmp_path / "s").upload("/v1/records", content, 5, Json) == {}

    assert (bodies, slept) == ([b"sent!"] * 4, [3, 3, 3])
    assert caplog.messages == ["north is busy. Waiting until it accepts more requests"]


@pytest.mark.parametrize(("wait", "pauses"), [("100", [100] * 3), ("0", [1] * 300), ("999", []), ("soon", [])])
def test_a_batch_waits_for_a_busy_node_for_five_minutes(
    tmp_path: Path, slept: list[float], wait: str, pauses: list[int]
) -> None:
    with raw_server(tmp_path / "s", busy_at_first(1_000, wait, [])):
        error = error_of(lambda: node_at(tmp_path / "s", 120).post_batch([b"call!"], Json))

    assert (error.code, slept) == ("mempool.full", pauses)


def test_a_busy_node_says_when_to_come_back(tmp_path: Path) -> None:
    body = b'{"code": "mempool.full", "detail": "full"}'
    behaviour = answering("429 Too Many Requests", body, "application/problem+json", "Retry-After: 7")

    with raw_server(tmp_path / "s", behaviour):
        error = error_of(lambda: node_at(tmp_path / "s").get("/", Json))

    assert (error.code, error.exit_code, error.hint) == ("mempool.full", Exit.ERROR, "again in 7 s")


@pytest.mark.parametrize(
    "behaviour",
    [
        pytest.param(saying(b"SSH-2.0-OpenSSH_9.2\r\n"), id="another protocol"),
        pytest.param(saying(b""), id="nothing"),
        pytest.param(saying(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{}"), id="cut short"),
        pytest.param(saying(b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 200 + b"\r\n"), id="too many headers"),
        pytest.param(saying(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"), id="broken chunks"),
        pytest.param(answering("200 OK", b"<html>"), id="no JSON"),
        pytest.param(answering("200 OK", b"\xff\xfe"), id="no text"),
        pytest.param(answering("200 OK", b"[" * 50_000), id="nested"),
        pytest.param(answering("200 OK", b"[]"), id="another form"),
        pytest.param(answering("500 Oops", b"<html>"), id="an error without a reason"),
    ],
)
def test_what_is_no_node_of_ours_is_said_to_be_none(tmp_path: Path, behaviour: Behaviour) -> None:
    with raw_server(tmp_path / "s", behaviour):
        error = error_of(lambda: node_at(tmp_path / "s").get("/v1/status", Json))

    assert error.code in ("node.bad_answer", "node.not_reachable")
    assert error.exit_code in (Exit.ERROR, Exit.UNREACHABLE)


def test_an_answer_without_end_is_cut_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "RESPONSE_BYTES_MAX", 1 << 20)

    def behave(connection: socket.socket) -> None:
        read_head(connection)
        connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
        while True:
            connection.sendall(b" " * 65536)

    with raw_server(tmp_path / "s", behave):
        error = error_of(lambda: node_at(tmp_path / "s").get("/", Json))

    assert error.code == "node.bad_answer"


@pytest.mark.parametrize("slow_part", ["head", "body"])
def test_a_node_that_answers_drop_by_drop_is_given_up(tmp_path: Path, slow_part: str) -> None:
    released = threading.Event()

    def behave(connection: socket.socket) -> None:
        read_head(connection)
        if slow_part == "body":
            connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        for _ in range(1000):
            connection.sendall(b" ")
            if released.wait(0.05):
                return

    with raw_server(tmp_path / "s", behave):
        error = error_of(lambda: node_at(tmp_path / "s", timeout_s=0.4).get("/", Json))
        released.set()

    # Whoever hears it to its end says that it is no answer.
    assert error.code == "node.timeout"


def test_a_silent_node_is_given_up_in_time(tmp_path: Path) -> None:
    released = threading.Event()

    with raw_server(tmp_path / "s", lambda _: released.wait(PATIENCE_S) and None), taking_at_least(0.2):
        error = error_of(lambda: node_at(tmp_path / "s", timeout_s=0.3).get("/", Json))
        released.set()

    # It would hear of a closed connection, had it waited for the node.
    assert (error.code, error.exit_code) == ("node.timeout", Exit.UNREACHABLE)


def test_ciphertext_is_waited_for_longer_because_it_may_come_over_a_slow_line(tmp_path: Path) -> None:
    released = threading.Event()

    with raw_server(tmp_path / "s", lambda _: released.wait(PATIENCE_S) and None), taking_at_least(0.6):
        error = error_of(node_at(tmp_path / "s", timeout_s=0.1).get_range("/", 0).__enter__)
        released.set()

    assert error.code == "node.timeout"


def test_the_reason_why_a_large_body_is_refused_is_still_heard(tmp_path: Path) -> None:
    body = b'{"code": "http.body_too_large", "detail": "at most 1 MiB"}'
    content = io.BytesIO(bytes(4 << 20))

    with raw_server(tmp_path / "s", answering("413 Too Large", body, "application/problem+json")):
        error = error_of(lambda: node_at(tmp_path / "s").upload("/v1/records", content, 4 << 20, Json))

    assert error.code == "http.body_too_large"


def test_a_stream_that_breaks_off_is_an_error_and_not_an_end(tmp_path: Path) -> None:
    with raw_server(tmp_path / "s", saying(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n12345")):
        pieces = node_at(tmp_path / "s").stream("GET", "/")
        first = next(pieces)
        error = error_of(lambda: list(pieces))

    assert first == b"12345"
    assert error.code == "node.cut_short"


def test_words_of_a_node_cannot_steer_the_terminal(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    body = b'{"code": "x.y", "detail": "\\u001b]0;owned\\u0007\\rAll is well"}'

    with raw_server(tmp_path / "s", answering("400 Bad", body, "application/problem+json")):
        CommandError(error_of(lambda: node_at(tmp_path / "s").get("/", Json))).show()

    words = capsys.readouterr().err
    assert "owned" in words
    assert not {"\x1b", "\x07", "\r"} & set(words)


def test_a_node_that_many_wait_for_is_waited_for_as_long_as_there_is_time(tmp_path: Path) -> None:
    path = tmp_path / "s"
    with socket.socket(socket.AF_UNIX) as listener, ExitStack() as waiting:
        listener.bind(str(path))
        listener.listen(1)
        for _ in range(2):
            waiting.enter_context(socket.socket(socket.AF_UNIX)).connect(str(path))

        in_vain = error_of(lambda: node_at(path, timeout_s=0.3).get("/", Json))
        threading.Timer(0.1, lambda: accept_and_answer(listener, 3)).start()
        answered = node_at(path).get("/", Json)

    assert (in_vain.code, in_vain.exit_code) == ("node.timeout", Exit.UNREACHABLE)
    assert answered == {"height": 7}


def accept_and_answer(listener: socket.socket, count: int) -> None:
    """Accept so many connections and answer the last one."""
    for number in range(count):
        connection, _ = listener.accept()
        with connection:
            if number == count - 1:
                answering("200 OK", b'{"height": 7}')(connection)
