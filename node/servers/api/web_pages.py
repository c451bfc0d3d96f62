"""Serves the web pages: the files of ``node/web``, unchanged, to anybody.

They contain nothing of this node, and use the same routes as other clients. The page signs in the browser, with a key
that never leaves it.
"""

import gzip
from functools import cache, cached_property
from hashlib import sha256
from pathlib import Path

from starlette.datastructures import Headers
from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

FOLDER = Path(__file__).resolve().parents[2] / "web"
FIRST = "/index.html"
_MEDIA_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".json": "application/manifest+json",
    ".svg": "image/svg+xml",
    ".wasm": "application/wasm",
}
_LEFT_OUT = frozenset({"/package.json"})
# Attack: text in a page runs as a script, or another site shows this page in a frame.
# The last three names are those of Lit, and of the policies in ``js/markup.js`` and ``js/workers.js``.
_POLICY = (
    "default-src 'none'; script-src 'self'; worker-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types lit-html inert-markup caretrace"
)
_READER = "/js/reader.js"
"""The worker that reads codes with a compiled library. Only it may run such code, and it gets nothing but pictures."""
_READER_POLICY = _POLICY.replace("script-src 'self'", "script-src 'self' 'wasm-unsafe-eval'")
HEADERS = {
    "content-security-policy": _POLICY,
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "permissions-policy": "camera=(self), geolocation=(), microphone=()",
    # Browsers must not use an old page with a newer node.
    "cache-control": "no-cache",
    "vary": "accept-encoding",
}


class _File:
    """A file of the pages. It is compressed at the first request, because a node must start quickly."""

    def __init__(self, path: Path) -> None:
        self.content = path.read_bytes()
        self.tag = f'"{sha256(self.content).hexdigest()[:32]}"'
        self.media_type = _MEDIA_TYPES[path.suffix]
        self._level = 1 if path.suffix == ".wasm" else 9  # That file is large, and other requests wait meanwhile.

    @cached_property
    def compressed(self) -> bytes:
        return gzip.compress(self.content, self._level, mtime=0)


@cache
def _files() -> dict[str, _File]:
    """Read all files once for both servers of a node; requests can reach no others."""
    found = (path for path in sorted(FOLDER.rglob("*")) if path.suffix in _MEDIA_TYPES)
    files = {f"/{path.relative_to(FOLDER).as_posix()}": _File(path) for path in found}
    served = {name: file for name, file in files.items() if name not in _LEFT_OUT}
    return served | {"/": served[FIRST]}


class WebPagesMiddleware:
    """ASGI middleware: serves the paths of the web pages, and passes all others to the node."""

    def __init__(self, app: ASGIApp) -> None:
        """Serve the pages in front of ``app``."""
        self._app = app
        self._files = _files()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond with the file at this path, if there is one."""
        file = self._files.get(scope["path"]) if scope["type"] == "http" else None
        if file is None or scope["method"] not in ("GET", "HEAD"):
            await self._app(scope, receive, send)
            return
        response = _answer(file, Headers(scope=scope))
        if scope["path"] == _READER:
            response.headers["content-security-policy"] = _READER_POLICY
        await response(scope, receive, send)


class ListCompressionMiddleware:
    """ASGI middleware: compresses the long lists that the pages load, if the client accepts that.

    Attack: another site guesses a secret from the lengths of compressed bodies. It cannot sign the requests for that.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._compressing = GZipMiddleware(app, minimum_size=4096, compresslevel=5)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on. Ciphertext does not get smaller."""
        is_list = scope["type"] == "http" and scope["method"] == "GET" and not scope["path"].endswith("/content")
        await (self._compressing if is_list else self._app)(scope, receive, send)


def _answer(file: _File, request_headers: Headers) -> Response:
    headers = {**HEADERS, "etag": file.tag}
    if file.tag in request_headers.get("if-none-match", ""):
        return Response(status_code=304, headers=headers)
    if "gzip" not in request_headers.get("accept-encoding", ""):
        return Response(file.content, media_type=file.media_type, headers=headers)
    headers["content-encoding"] = "gzip"
    return Response(file.compressed, media_type=file.media_type, headers=headers)
