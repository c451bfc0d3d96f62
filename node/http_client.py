"""Sends the node's requests to the hospital's other servers: its OpenID provider, its EHR and its object store.

All threads share pools of open connections. Each failure is an ``OSError`` whose text does not quote the URL.
"""

import logging
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache, lru_cache
from http.client import IncompleteRead
from importlib.metadata import version
from typing import Any, Self, override
from urllib.parse import unquote, urlsplit
from urllib.request import getproxies, proxy_bypass

from urllib3 import BaseHTTPResponse, PoolManager, ProxyManager, Retry, exceptions, make_headers
from urllib3.util import parse_url

from caretrace.keys.tls_client import create_client_context, trust_system_authorities
from node.tcp_options import TCP_OPTIONS

IDLE_CONNECTIONS_MAX = 16
"""For each server. More may be in use at once."""

# Its warnings quote URLs, which name patients.
logging.getLogger("urllib3").setLevel(logging.CRITICAL)


class ResponseTooLargeError(Exception):
    """A response exceeds its size limit."""


class _RetryOnBrokenConnection(Retry):
    """Repeats an idempotent request whose connection broke. Repeating a timeout would multiply the caller's wait."""

    @override
    def increment(self, *arguments: Any, **options: Any) -> Self:
        if not isinstance(options["error"], exceptions.ProtocolError):
            raise options["error"]
        return super().increment(*arguments, **options)


# Callers handle each status themselves: before a retry, urllib3 would read the body without a limit.
_RETRIES = _RetryOnBrokenConnection(total=2, backoff_factor=0.1, respect_retry_after_header=False)


@lru_cache(maxsize=8)
def tls_context(ca: str, *, with_system: bool = False) -> ssl.SSLContext:
    """Trust the certificates in ``ca`` (PEM), or the system's if it is empty. ``with_system`` trusts both."""
    context = create_client_context(ca)
    if ca and with_system:
        trust_system_authorities(context)
    return context


@contextmanager
def send(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None, tls: ssl.SSLContext | None, timeout_s: float
) -> Iterator[BaseHTTPResponse]:
    """Yield the response, whatever its status. Its connection is used again if the whole body was read."""
    with _as_os_errors():
        response = _pools(tls, _proxy_for(url)).urlopen(
            method,
            url,
            # Attack: a redirect takes a token to another host, or leads to an address that only this machine can reach.
            redirect=False,
            headers={"User-Agent": _user_agent(), **headers},
            body=body,
            timeout=timeout_s,
            retries=_RETRIES,
            preload_content=False,
        )
    try:
        yield response
    finally:
        response.close()
        response.release_conn()


def iter_body(response: BaseHTTPResponse) -> Iterator[bytes]:
    """Yield the body without its ``Content-Encoding``. Raise ``ConnectionError`` if it is cut short."""
    with _as_os_errors():
        while piece := response.read1(1 << 20, decode_content=True):
            yield piece


def read_body(response: BaseHTTPResponse, bytes_max: int, within_s: float) -> bytes:
    """Return the whole body. Raise ``ResponseTooLargeError``, or ``OSError`` if it is cut short or comes too slowly."""
    content = bytearray()
    deadline = time.monotonic() + within_s
    for piece in iter_body(response):
        content += piece
        if len(content) > bytes_max:
            raise ResponseTooLargeError(f"more than {bytes_max} bytes")
        if time.monotonic() > deadline:
            raise TimeoutError(f"its response takes more than {within_s:g} s")
    return bytes(content)


@cache
def _user_agent() -> str:
    return f"caretrace/{version('caretrace')}"


def _proxy_for(url: str) -> str:
    """Return the proxy that ``HTTPS_PROXY`` and ``NO_PROXY`` choose. Nothing unencrypted goes to a proxy."""
    proxy = getproxies().get("https", "") if url.startswith("https:") else ""
    return proxy if proxy and not proxy_bypass(urlsplit(url).netloc) else ""


@lru_cache(maxsize=8)
def _pools(tls: ssl.SSLContext | None, proxy: str) -> PoolManager:
    options: dict[str, Any] = {"maxsize": IDLE_CONNECTIONS_MAX, "ssl_context": tls, "socket_options": TCP_OPTIONS}
    if not proxy:
        return PoolManager(**options)
    # Like Python's own client, this asks for the tunnel in plain HTTP, whatever scheme the variable has.
    address = parse_url(f"http://{proxy.split('://', 1)[-1]}")
    login = make_headers(proxy_basic_auth=unquote(address.auth, "latin-1")) if address.auth else {}
    return ProxyManager(address._replace(auth=None).url, proxy_headers=login, **options)


@contextmanager
def _as_os_errors() -> Iterator[None]:
    try:
        yield
    except exceptions.HTTPError as error:
        cause = _root_cause(error)
        if isinstance(cause, ssl.SSLCertVerificationError):
            tls_context.cache_clear()  # The operator may now add the authority to the system.
        if isinstance(cause, OSError):
            raise cause from None
        if isinstance(cause, IncompleteRead):
            raise ConnectionError("its response is truncated") from None
        raise ConnectionError(f"the exchange is not valid HTTP: {type(cause).__name__}") from None


def _root_cause(error: BaseException) -> BaseException:
    """Unwrap an error of urllib3."""
    inner = error.__cause__ or next((each for each in error.args if isinstance(each, BaseException)), None)
    return _root_cause(inner) if inner and isinstance(error, exceptions.HTTPError) else error
