"""Serves the web pages: the files of ``node/web``, to anybody.

They contain nothing of this node, and use the same routes as other clients. The page signs in the browser, with a key
that never leaves it.

Browsers ask for the HTML on each visit. It names all other files under ``/files/DIGEST/``, where the digest covers them
all. So these never change, and browsers keep them. No other digest is served. Each response names the current one, so
an open page learns of an upgrade (``js/node.js``).
"""

import gzip
import re
from functools import cache, cached_property
from hashlib import sha256
from pathlib import Path

from starlette.datastructures import Headers, MutableHeaders
from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from caretrace.paths import rglob

FOLDER = Path(__file__).resolve().parents[2] / "web"
DIGEST_HEADER = "caretrace-pages"
_LASTING = "/files/"
# An installed app knows its manifest and icon by their addresses, so these stay.
_OF_APP = ("/manifest.json", "/icon.svg")
_NAMED_FILE = re.compile(rb'(?<==")(?=/[^"]+\.(?:css|js|svg)")')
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

    def __init__(self, name: str, content: bytes) -> None:
        suffix = Path(name).suffix
        self.content = content
        self.tag = f'"{sha256(content).hexdigest()[:32]}"'
        self.media_type = _MEDIA_TYPES[suffix]
        self._level = 1 if suffix == ".wasm" else 9  # That file is large, and other requests wait meanwhile.

    @cached_property
    def compressed(self) -> bytes:
        return gzip.compress(self.content, self._level, mtime=0)


class WebFiles:
    """The files of a folder by the paths at which they are served, and their digest. Requests can reach no others."""

    def __init__(self, folder: Path) -> None:
        paths = (path for path in sorted(rglob(folder, "*")) if path.suffix in _MEDIA_TYPES)
        named = {f"/{path.relative_to(folder).as_posix()}": path for path in paths}
        files = {name: _File(name, path.read_bytes()) for name, path in named.items() if name not in _LEFT_OUT}
        # Browsers keep a file together with its headers, so the digest covers those too.
        covered = (HEADERS, _READER_POLICY, {name: file.tag for name, file in files.items()})
        self.digest = sha256(repr(covered).encode()).hexdigest()[:16]
        prefix = _LASTING + self.digest
        self.by_path = {name: files[name] for name in _OF_APP}
        for name, file in files.items():
            if name.endswith(".html"):
                self.by_path[name] = _File(name, _NAMED_FILE.sub(prefix.encode(), file.content))
            else:
                self.by_path[prefix + name] = file
        self.by_path["/"] = self.by_path["/index.html"]


@cache
def web_files() -> WebFiles:
    """Read this release's files, once for all servers of a process."""
    return WebFiles(FOLDER)


class WebPagesMiddleware:
    """ASGI middleware: serves the paths of the web pages, and passes all others to the node."""

    def __init__(self, app: ASGIApp) -> None:
        """Serve the pages in front of ``app``."""
        self._app = app
        self._files = web_files()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Respond with the file at this path, if there is one."""

        async def marking(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message)[DIGEST_HEADER] = self._files.digest
            await send(message)

        responder = self._app
        if scope["type"] == "http" and scope["method"] in ("GET", "HEAD"):
            if file := self._files.by_path.get(scope["path"]):
                responder = _answer(file, scope["path"], Headers(scope=scope))
            elif scope["path"].startswith(_LASTING):
                responder = Response(status_code=404, headers=HEADERS)
        await responder(scope, receive, marking)


class ListCompressionMiddleware:
    """ASGI middleware: compresses the long lists and the batches of records that the pages load, if they accept it.

    Attack: another site guesses a secret from the lengths of compressed bodies. It cannot sign the requests for that.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._compressing = GZipMiddleware(app, minimum_size=4096, compresslevel=5)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass a request on. Ciphertext does not get smaller, unless it is in JSON."""
        is_get = scope["type"] == "http" and scope["method"] == "GET"
        is_list = (is_get and not scope["path"].endswith("/content")) or scope.get("path") == "/v1/accesses"
        await (self._compressing if is_list else self._app)(scope, receive, send)


def _answer(file: _File, path: str, request_headers: Headers) -> Response:
    headers = {**HEADERS, "etag": file.tag}
    if path.startswith(_LASTING):
        headers["cache-control"] = "max-age=31536000, immutable"
    if path.endswith(_READER):
        headers["content-security-policy"] = _READER_POLICY
    if file.tag in request_headers.get("if-none-match", ""):
        return Response(status_code=304, headers=headers)
    if "gzip" not in request_headers.get("accept-encoding", ""):
        return Response(file.content, media_type=file.media_type, headers=headers)
    headers["content-encoding"] = "gzip"
    return Response(file.compressed, media_type=file.media_type, headers=headers)
