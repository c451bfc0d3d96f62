"""A client for the FHIR servers of a test network."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException, HTTPResponse
from urllib.parse import urlsplit

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from testnet.cluster import Cluster, ClusterNode, gateway_urls_and_tokens

_TIMEOUT_S = 120.0
_IDLE_S = 5.0


class FhirRequestError(CareTraceError):
    """A request has failed. ``http_status`` is None if no response came."""

    def __init__(self, message: str, http_status: int | None) -> None:
        super().__init__("bench.failed", message)
        self.http_status = http_status


class FhirClient:
    """One login at a gateway, with a connection that stays open."""

    def __init__(self, base: str, token: str) -> None:
        """Connect when the first request is sent."""
        self.base = base
        self.token = token
        self._connection = HTTPConnection(urlsplit(base).netloc, timeout=_TIMEOUT_S)
        self._used = 0.0

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    @contextmanager
    def response(self, path: str, resource: Json | None = None) -> Iterator[HTTPResponse]:
        """Get a path, or post a resource to it.

        Raises:
            FhirRequestError: the gateway refuses, or does not answer.
        """
        headers = {"authorization": f"Bearer {self.token}", "content-type": "application/fhir+json"}
        if time.monotonic() - self._used > _IDLE_S:
            self.close()  # The gateway may close it at any moment.
        try:
            body = json.dumps(resource).encode() if resource else None
            self._connection.request("POST" if body else "GET", urlsplit(self.base).path + path, body, headers)
            response = self._connection.getresponse()
            if response.status >= 300:
                raise FhirRequestError(
                    f"the gateway answered {response.status} for {path}: {response.read()[:1000]!r}", response.status
                )
            yield response
        except (OSError, HTTPException) as error:
            self.close()
            raise FhirRequestError(f"the gateway did not answer for {path}: {error}", None) from None
        self._used = time.monotonic()

    def ask(self, path: str, resource: Json | None = None) -> Json:
        """Return the resource that the gateway answers."""
        with self.response(path, resource) as response:
            answer: Json = json.load(response)
            return answer

    def pages(self, search: str) -> Iterator[Json]:
        """Yield all pages of a search."""
        while search:
            page = self.ask(search)
            yield page
            following = (each["url"] for each in page["link"] if each["relation"] == "next")
            search = next(following, "").removeprefix(self.base)

    def matches(self, search: str) -> Iterator[Json]:
        """Follow all pages of a search, and yield its matches."""
        for page in self.pages(search):
            yield from (each["resource"] for each in page.get("entry", ()) if each["search"]["mode"] == "match")

    def count(self, search: str) -> int:
        """Count the matches of a search."""
        return sum(1 for _ in self.matches(search))


def service_client(cluster: Cluster, node: ClusterNode) -> FhirClient:
    """Log in as one of a hospital's own systems."""
    described = gateway_urls_and_tokens(cluster, node)
    return FhirClient(described["programs_fhir"], described["program_token"])
