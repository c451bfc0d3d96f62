"""A small SMTP server on the loopback address, with TLS and logins, that can be down, silent or refusing."""

import ssl
import threading
from base64 import b64decode
from email import message_from_bytes, policy
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer

from tests.support.patience import PATIENCE_S


class SmtpServer:
    """``received`` has each accepted message with its recipient. ``answers`` replaces the answer for a recipient."""

    def __init__(self, certificate: Path, *, tls: str = "starttls", login: str = "") -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificate, certificate.with_suffix(".key"))
        self.tls = tls
        self.login = login
        self.port = 0
        self.received = []
        self.login_attempts = 0
        self.answers: dict[str, str] = {}
        self.is_called = threading.Event()
        self.may_answer = threading.Event()
        self.may_answer.set()
        self.start()

    def start(self) -> None:
        self._server = _Listener(("127.0.0.1", self.port), _Session)
        self._server.owner = self
        self.port = self._server.server_address[1]
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self.may_answer.set()
        self._server.shutdown()
        self._server.server_close()

    def take(self) -> list[tuple[str, str]]:
        """Return recipient and text of the messages since the last call."""
        taken = self.received
        self.received = []
        return [(to, message.get_content()) for to, message in taken]


class _Listener(ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True


class _Session(BaseRequestHandler):
    def handle(self) -> None:
        self.owner = self.server.owner
        self.owner.is_called.set()
        self.owner.may_answer.wait(PATIENCE_S)
        self.lines = self.request.makefile("rb")
        self.is_known = not self.owner.login
        try:
            if self.owner.tls == "implicit":
                self.secure()
            self.say("220 test")
            while line := self.lines.readline():
                verb, _, rest = line.decode().strip().partition(" ")
                self.answer(verb.upper(), rest)
        except OSError:
            pass  # The client does not trust the certificate, or has left.
        finally:
            self.lines.close()
            self.request.close()

    def say(self, text: str) -> None:
        self.request.sendall(f"{text}\r\n".encode())

    def secure(self) -> None:
        self.lines.close()
        self.request = self.owner.context.wrap_socket(self.request, server_side=True)
        self.lines = self.request.makefile("rb")

    def answer(self, verb: str, rest: str) -> None:
        match verb:
            case "EHLO":
                self.say("250-test\r\n" + "250-STARTTLS\r\n" * (self.owner.tls == "starttls") + "250 AUTH PLAIN")
            case "STARTTLS":
                self.say("220 go on")
                self.secure()
            case "AUTH":
                self.owner.login_attempts += 1
                self.is_known = b64decode(rest.split()[1]).decode() == self.owner.login
                self.say("235 welcome" if self.is_known else "535 5.7.8 wrong")
            case "MAIL":
                self.say("250 ok" if self.is_known else "530 5.7.0 log in")
            case "RCPT":
                self.to = rest.partition("<")[2].rstrip(">")
                self.say(self.owner.answers.get(self.to, "250 ok"))
            case "DATA":
                self.say("354 go on")
                content = b"".join(line.removeprefix(b".") for line in iter(self.data_line, b".\r\n"))
                self.owner.received.append((self.to, message_from_bytes(content, policy=policy.default)))
                self.say("250 queued")
            case _:
                self.say("221 bye" if verb == "QUIT" else "250 ok")

    def data_line(self) -> bytes:
        if line := self.lines.readline():
            return line
        raise ConnectionResetError
