"""Sends the node's requests to the hospital's other servers: its OpenID provider, its EHR and its object store."""

import ssl
import time
from collections.abc import Iterator, Mapping
from http.client import HTTPResponse
from typing import Any
from urllib.error import HTTPError
from urllib.request import HTTPRedirectHandler, HTTPSHandler, ProxyHandler, Request, build_opener

from typing_extensions import override


class ResponseTooLargeError(Exception):
    """A response exceeds its size limit."""


class _NoRedirects(HTTPRedirectHandler):
    """Attack: a redirect takes a token to another host, or leads to an address that only this machine can reach."""

    @override
    def redirect_request(self, *_: Any) -> None:
        return None


def tls_context(ca: str) -> ssl.SSLContext:
    """Trust the certificates in ``ca`` (PEM), or the system's if it is empty. An issuing authority needs no root."""
    context = ssl.create_default_context(cadata=ca or None)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def send(
    method: str, url: str, headers: Mapping[str, str], body: bytes | None, tls: ssl.SSLContext | None, timeout_s: float
) -> HTTPResponse:
    """Return the response, whatever its status. No redirect is followed, and nothing unencrypted goes to a proxy."""
    handler = HTTPSHandler(context=tls) if url.startswith("https:") else ProxyHandler({})
    request = Request(url, body, dict(headers), method=method)  # noqa: S310 - settings allow only http and https
    try:
        answer: HTTPResponse = build_opener(_NoRedirects(), handler).open(request, timeout=timeout_s)
    except HTTPError as error:
        return error  # type: ignore[return-value]  # It hands everything on to its response.
    return answer


def iter_body(answer: HTTPResponse) -> Iterator[bytes]:
    """Yield the body. Raise ``ConnectionError`` if it is cut short."""
    while piece := answer.read1(1 << 20):
        yield piece
    if answer.length:
        raise ConnectionError("its response is truncated")


def read_body(answer: HTTPResponse, bytes_max: int, within_s: float) -> bytes:
    """Return the whole body. Raise ``ResponseTooLargeError``, or ``OSError`` if it is cut short or comes too slowly."""
    content, deadline = bytearray(), time.monotonic() + within_s
    for piece in iter_body(answer):
        content += piece
        if len(content) > bytes_max:
            raise ResponseTooLargeError(f"more than {bytes_max} bytes")
        if time.monotonic() > deadline:
            raise TimeoutError(f"its response takes more than {within_s:g} s")
    return bytes(content)
