"""The HTTP proxy through which a node connects to other members (RFC 9110, CONNECT; RFC 7617, Basic).

This module writes the request and reads the response. The node and ``caretrace doctor`` bring their own sockets.
"""

import re
from base64 import b64encode
from dataclasses import dataclass
from pathlib import Path

from caretrace.keys.private_file import PrivateFileError, read_private
from node.settings.config import Config, parse_proxy
from node.settings.home import Home

_PASSWORD_BYTES_MAX = 1024
_HEAD_BYTES_MAX = 16 * 1024
_HOST = re.compile(r"[\w.:-]+", re.ASCII)
_STATUS = re.compile(rb"HTTP/1\.[01] (\d{3})\b")


class ProxyError(Exception):
    """The proxy does not connect to a member; the text gives a short reason, and never the password."""

    code = "network.proxy"


class ProxyLoginError(ProxyError):
    """The proxy requires a login, or rejects this one."""

    code = "network.proxy_login"


class ProxyTargetError(ProxyError):
    """The proxy does not connect to this address. It may connect to others."""


@dataclass(frozen=True)
class Proxy:
    """A proxy's address, and the login if it requires one."""

    host: str
    port: int
    user: str = ""
    password_file: Path | None = None

    def login(self) -> str:
        """Return the header with the login, if there is one. It reads the file, so a new password needs no restart.

        Raises:
            ProxyError: the password cannot be read.
        """
        if self.password_file is None:
            return ""
        try:
            password = read_private(self.password_file, _PASSWORD_BYTES_MAX).decode("utf-8-sig").rstrip("\r\n")
        except PrivateFileError as error:
            problem = f"{error}; run chmod 600 on it"
        except OSError as error:
            problem = f"{self.password_file}: {error.strerror}"
        except UnicodeDecodeError:
            problem = f"{self.password_file} is not UTF-8"
        else:
            return f"Proxy-Authorization: Basic {b64encode(f'{self.user}:{password}'.encode()).decode()}\r\n"
        raise ProxyError(f"proxy_password_file: {problem}")


def configured_proxy(home: Home, config: Config) -> Proxy | None:
    """Return the proxy in the settings; None if it is off."""
    place = parse_proxy(config.proxy)
    if place is None:
        return None
    return Proxy(*place, config.proxy_user, home.resolve(config.proxy_password_file) if config.proxy_user else None)


class ConnectTunnel:
    """One CONNECT: send ``request``, and pass each byte of the response to ``feed`` until the tunnel ``is_open``."""

    def __init__(self, host: str, port: int, login: str) -> None:
        """Ask for a member's host and port. The proxy looks the name up.

        Raises:
            ProxyError: the host is neither a name nor an address.
        """
        # Attack: a member announces an address with a line break, to write its own requests to the proxy.
        if not _HOST.fullmatch(host):
            raise ProxyTargetError(f"not a host name: {host!r}")
        self._place = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._has_login = bool(login)
        self._head = bytearray()
        self.request = f"CONNECT {self._place} HTTP/1.1\r\nHost: {self._place}\r\n{login}\r\n".encode()
        self.is_open = False

    def feed(self, byte: bytes) -> None:
        """Take the next byte of the response, or none if the connection has ended.

        Raises:
            ProxyError: the proxy refuses, or is no HTTP proxy.
        """
        self._head += byte
        is_complete = self._head.endswith((b"\n\r\n", b"\n\n"))
        if byte and not is_complete and len(self._head) < _HEAD_BYTES_MAX:
            return
        if not self._head:
            raise ProxyTargetError("the proxy closes the connection without an answer")
        found = _STATUS.match(self._head)
        if found is None or not is_complete:
            raise ProxyError("the proxy does not answer in HTTP; check the setting proxy")
        status = int(found[1])
        # The standard says 407. tinyproxy answers a wrong password with 401.
        if status in (401, 407):
            problem = "rejects the login" if self._has_login else "requires a login"
            raise ProxyLoginError(f"the proxy {problem} (status {status}); check proxy_user and proxy_password_file")
        if not 200 <= status < 300:
            raise ProxyTargetError(f"the proxy does not connect to {self._place} (status {status})")
        self.is_open = True
