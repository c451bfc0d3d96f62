"""People who ask a node over the network, and sign each request as anybody's program would, after RFC 9421."""

import time
from base64 import b64encode
from collections.abc import AsyncIterator, Generator
from contextlib import asynccontextmanager
from hashlib import sha256
from itertools import count
from pathlib import Path

import httpx
from nacl.signing import SigningKey

from caretrace.keys.did import encode_did
from node.hospital.services import NodeServices
from node.servers.api.app import create_app
from tests.support.api_server import asking, served
from tests.support.small_ledger import Actor

URL = "http://node"
_numbers = count(1)


def signature(who: Actor, request: httpx.Request, **changed: str | int) -> dict[str, str]:
    """The headers by which a request is ``who``'s; written by hand, so that no library agrees with itself."""
    said = {"created": int(time.time()), "nonce": f"n{next(_numbers)}", "keyid": encode_did(who.key)} | changed
    covered = {"@method": request.method, "@target-uri": str(request.url)}
    if request.content:
        covered["content-digest"] = f"sha-256=:{b64encode(sha256(request.content).digest()).decode()}:"
    parameters = "".join(f';{k}="{v}"' if isinstance(v, str) else f";{k}={v}" for k, v in said.items() if v != "")
    names = " ".join(f'"{name}"' for name in covered)
    lines = [*(f'"{name}": {value}' for name, value in covered.items()), f'"@signature-params": ({names}){parameters}']
    signed = SigningKey(who.seed).sign("\n".join(lines).encode()).signature
    digest = {"Content-Digest": covered["content-digest"]} if request.content else {}
    return digest | {"Signature-Input": f"us=({names}){parameters}", "Signature": f"us=:{b64encode(signed).decode()}:"}


class By(httpx.Auth):
    """Signs what somebody asks."""

    requires_request_body = True

    def __init__(self, who: Actor) -> None:
        self.who = who

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        request.headers.update(signature(self.who, request))
        yield request


@asynccontextmanager
async def letting_people_in(services: NodeServices, path: Path) -> AsyncIterator[httpx.AsyncClient]:
    """A client of what a node answers over the network."""
    async with served(create_app(services, URL), path), asking(path) as client:
        yield client
