"""Runs commands and nodes in forks of one process that has loaded the program: loading is most of what they cost.

A fork is a real process that can be signalled and killed. But all forks have the same modules and the same seed for
``hash``, so they cannot show a missing import, or that a result depends on the order of a set.

The Python of any release can run this file, so it imports nothing from the tests.
"""

import atexit
import ctypes
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory, TemporaryFile
from types import SimpleNamespace
from typing import IO, Any, NoReturn

import click

OUR_PROGRAM = [sys.executable, "-P", "-m", "cli.main"]
STARTERS = ("cli.home", "cli.running", "cli.start")
"""The modules that start nodes, up to release 0.6.0."""


def are_allowed() -> bool:
    """Whether ``tests/conftest.py`` lets this test use forks. Measurements start the program as users do."""
    return os.environ.get("TEST_MAY_FORK") == "True"


class Fork:
    """A running command, with those methods of ``subprocess.Popen`` that the program uses for nodes."""

    def __init__(
        self,
        server: str,
        arguments: Sequence[str],
        folder: Path,
        variables: Mapping[str, str],
        files: Sequence[IO[Any]],
    ) -> None:
        """Start a command in its own session. ``files`` are its standard input, output and errors."""
        self._arguments = list(arguments)
        self._connection = socket.socket(socket.AF_UNIX)
        self._connection.connect(server)
        socket.send_fds(self._connection, [b" "], [file.fileno() for file in files])
        request = [list(map(os.fspath, arguments)), str(folder.absolute()), dict(variables)]
        self._connection.sendall(json.dumps(request).encode() + b"\n")
        self.pid = self._read_number()
        self.returncode: int | None = None

    def _read_number(self) -> int:
        said = self._connection.recv(4)
        assert said, "the process that forks has ended"
        return int.from_bytes(said, signed=True)

    def wait(self, timeout: float) -> int:
        if self.returncode is None:
            self._connection.settimeout(timeout)
            try:
                self.returncode = self._read_number()
            except TimeoutError:
                raise subprocess.TimeoutExpired(self._arguments, timeout) from None
            self._connection.close()
        return self.returncode

    def terminate(self) -> None:
        self._send(signal.SIGTERM)

    def kill(self) -> None:
        self._send(signal.SIGKILL)

    def _send(self, number: signal.Signals) -> None:
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)


def start_fork(
    program: Path, arguments: Sequence[str], folder: Path, variables: Mapping[str, str], files: Sequence[IO[Any]]
) -> Fork:
    """Start a command of an installed ``caretrace``. ``files`` are its standard input, output and errors."""
    return Fork(_server_of(program, variables), arguments, folder, variables, files)


def run_in_fork(
    program: Path, arguments: Sequence[str], folder: Path, variables: Mapping[str, str], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run a command of an installed ``caretrace`` to its end, without a terminal. Nodes that it starts are forks."""
    return _run_to_end(_server_of(program, variables), arguments, folder, variables, timeout_s)


def _run_to_end(
    server: str, arguments: Sequence[str], folder: Path, variables: Mapping[str, str], timeout_s: float
) -> subprocess.CompletedProcess[str]:
    with Path(os.devnull).open("rb") as nothing, TemporaryFile("w+") as output, TemporaryFile("w+") as errors:
        fork = Fork(server, arguments, folder, variables, [nothing, output, errors])
        try:
            exit_code = fork.wait(timeout_s)
        finally:
            fork.kill()
            fork.wait(timeout_s)
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(list(arguments), exit_code, output.read(), errors.read())


def _server_of(program: Path, variables: Mapping[str, str]) -> str:
    return _server(program.with_name("python"), variables.get("LD_PRELOAD", ""))


@cache
def _server(python: Path, libraries: str) -> str:
    """Start the process that forks, and return the path of its socket. It ends when its standard input closes."""
    folder = TemporaryDirectory()
    atexit.register(folder.cleanup)
    path = f"{folder.name}/forks.sock"
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        command = [python, "-P", __file__, str(listener.fileno())]
        process = subprocess.Popen(
            command,
            cwd=folder.name,
            env=os.environ | {"LD_PRELOAD": libraries, "PYTHONPATH": ""},
            stdin=subprocess.PIPE,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    atexit.register(process.communicate)
    return path


def _load(server: str) -> None:
    """Import all commands and the node, and let commands start nodes and other commands as forks."""
    gc.disable()
    if find_spec("node.runtime.libp2p_loading"):
        import_module("node.runtime.libp2p_loading").load_libp2p()
    for name in filter(find_spec, ("node.runtime.process", "node.runtime.gateway")):
        import_module(name)
    _load_commands(import_module("cli.main").caretrace)
    forking = SimpleNamespace(**vars(subprocess) | {"Popen": partial(_start_in_background, server)})
    for name in filter(find_spec, STARTERS):
        import_module(name).subprocess = forking
    if find_spec("cli.home"):
        import_module("cli.home").spawn_detached = partial(_spawn_detached, server)
    if find_spec("testnet") and find_spec("testnet.demo_runner"):  # Releases before 0.5.0 lack the whole package.
        running = SimpleNamespace(**vars(subprocess) | {"run": partial(_run_for_test_network, server)})
        import_module("testnet.demo_runner").subprocess = running
    gc.freeze()  # Else each fork would copy all pages to look for garbage in them.
    gc.enable()


def _load_commands(command: click.Command) -> None:
    """Import the modules of all commands, which a group imports only when one is typed."""
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            _load_commands(child)


def _spawn_detached(
    server: str, command: Sequence[str], stdin: IO[bytes], output: IO[bytes], folder: Path
) -> Fork | subprocess.Popen[bytes]:
    how = {"stdin": stdin, "stdout": output, "stderr": output, "start_new_session": True, "cwd": folder}
    return _start_in_background(server, command, **how)


def _start_in_background(server: str, command: Sequence[str], **how: Any) -> Fork | subprocess.Popen[bytes]:
    if list(command[: len(OUR_PROGRAM)]) != OUR_PROGRAM:
        return subprocess.Popen(command, **how)
    files = [how["stdin"], how["stdout"], how["stderr"]]
    return Fork(server, command[len(OUR_PROGRAM) :], how["cwd"], os.environ, files)


def _run_for_test_network(server: str, command: Sequence[str], **how: Any) -> subprocess.CompletedProcess[str]:
    """Run one of the commands with which ``testnet up`` votes, registers people and opens a study."""
    if how.get("stdout") != subprocess.PIPE:
        return subprocess.run(command, **how)  # noqa: PLW1510 - the caller gives `check`
    return _run_to_end(server, command[len(OUR_PROGRAM) :], how["cwd"], how["env"], how["timeout"])


def _serve(listener: socket.socket) -> None:
    """Fork for each connection. Answer with the fork's pid, and later with its exit code."""
    running: dict[int, socket.socket] = {}
    woken, waking = socket.socketpair()
    waking.setblocking(False)
    signal.set_wakeup_fd(waking.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while sys.stdin not in (ready := select.select([sys.stdin, listener, woken], [], [])[0]):
        if woken in ready:
            woken.recv(4096)
            _report_ended(running)
            continue
        connection, _ = listener.accept()
        if (pid := os.fork()) == 0:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for each in (listener, woken, waking, *running.values()):
                each.close()
            _become_command(connection)
        running[pid] = connection
        _send_number(connection, pid)


def _report_ended(running: dict[int, socket.socket]) -> None:
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            with running.pop(ended[0]) as connection:
                _send_number(connection, os.waitstatus_to_exitcode(ended[1]))


def _send_number(connection: socket.socket, number: int) -> None:
    with suppress(ConnectionError):  # The command that started a node does not wait for its end.
        connection.sendall(number.to_bytes(4, signed=True))


def _become_command(connection: socket.socket) -> NoReturn:
    os.setsid()
    for number, descriptor in enumerate(socket.recv_fds(connection, 1, 3)[1]):
        os.dup2(descriptor, number)
        os.close(descriptor)
    with connection, connection.makefile("rb") as request:
        arguments, folder, variables = json.loads(request.readline())
    os.chdir(folder)
    if map_clock_offset := getattr(ctypes.CDLL(None), "map_clock_offset", None):
        map_clock_offset()  # As at the start of a process: each folder has its own clock (clock_offset.c).
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = ["caretrace", *arguments]
    exit_code = _run_program()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(exit_code)  # A usual exit would copy most pages, only to free them.


def _run_program() -> int:
    """Run the program, and return the exit code that Python would end with."""
    try:
        import_module("cli.entry").main()
    except SystemExit as ending:
        if not isinstance(ending.code, str):
            return ending.code or 0
        sys.stderr.write(f"{ending.code}\n")
        return 1
    except BaseException as error:  # noqa: BLE001 - it is reported as Python would
        sys.excepthook(type(error), error, error.__traceback__)
        return 1
    return 0


if __name__ == "__main__":
    with socket.socket(fileno=int(sys.argv[1])) as listening:
        _load(listening.getsockname())
        _serve(listening)
