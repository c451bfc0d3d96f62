"""Sends the requests of the staff pages for a chart, in their order, without a browser.

It follows ``recordsOf`` in ``node/web/pages/patient.js``, and ``Chart.open`` in ``node/web/pages/chart/chart.js``. The
physician opens the summary as soon as the page offers it. At a node without ``GET /v1/charts``, it sends what the pages
of that release send, so that ``scripts/measure --beside`` compares what people wait for.
"""

import json
import time
from base64 import b64decode
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.client import HTTPException
from itertools import chain
from threading import Semaphore
from typing import NamedTuple
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.keys.encryption import decrypt_stream
from caretrace.protocol.access import DISCLOSED_MAX

_PHYSICIAN = "ito"
_REQUESTS_AT_ONCE = 6
_TIMEOUT_S = 120.0


class OpenedChart(NamedTuple):
    """How many records were decrypted, and the seconds until the allergies and until all of them."""

    records: int
    allergies_s: float
    seconds: float


class _Listing(NamedTuple):
    charts: list[str]
    records: list[Json]


def _ids(records: list[Json]) -> list[str]:
    return [each["record"] for each in records]


def _at_once[T](calls: Sequence[Callable[[], T]]) -> list[T]:
    with ThreadPoolExecutor(len(calls) or 1) as pool:
        return [future.result() for future in [pool.submit(call) for call in calls]]


class ChartPageClient:
    """A physician's session on the staff pages of a test network."""

    def __init__(self, address: str) -> None:
        """Log in at the gateway with this address."""
        self._address = address
        self._person = ""
        self._turns = Semaphore(_REQUESTS_AT_ONCE)
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())
        provider, _ = self._send(f"{address}/login")
        self._send(f"{provider}&login_hint={_PHYSICIAN}")
        session = self._request("/session")
        self._person = session["person"]
        self._did = session["did"]

    def load_first_screen(self, patient: str) -> int:
        """Choose a patient, and at once open the summary. Return how many records its safety sections have."""
        return self.open_chart(patient, with_summary=False).records

    def open_chart(self, patient: str, *, with_summary: bool = True) -> OpenedChart:
        """Choose a patient, and read the first screen. Go on ``with_summary``, which has the results and notes."""
        began = time.monotonic()
        with ThreadPoolExecutor() as pool:
            name = pool.submit(self._request, "/v1/patient-names/show", {"patients": [patient]})
            cases = pool.submit(self._request, f"/v1/cases?practitioner={self._did}")
            first = self._list(patient, "first")
            name.result()
            cases.result()
            recalls = [pool.submit(self._request, f"/v1/patient-recalls?patient={each}") for each in first.charts]
            allergies = pool.submit(self._read_allergies, first.records)
            early = pool.submit(self._read_early, first.records)
            rest = self._read_rest(patient, first.records) if with_summary else []
            read, allergies_at = allergies.result()
            records = len(read) + len(early.result()) + len(rest)
            ended = time.monotonic()
            for recall in recalls:
                recall.result()
        return OpenedChart(records, allergies_at - began, ended - began)

    def _list(self, patient: str, overview: str) -> _Listing:
        charts = self._request(f"/v1/charts?patient={patient}&overview={overview}")["charts"]
        listed = [chart for chart in charts if chart["overview"]]
        records = [record for chart in listed for record in chart["overview"]["records"]]
        return _Listing([chart["patient"] for chart in listed], records)

    def _read_allergies(self, listed: list[Json]) -> tuple[list[Json], float]:
        """Return them, and when they were decrypted."""
        return self._read([each for each in listed if each["category"] == "allergy"]), time.monotonic()

    def _read_early(self, listed: list[Json]) -> list[Json]:
        return self._read([each for each in listed if each["category"] != "allergy"])

    def _read_rest(self, patient: str, first: list[Json]) -> list[Json]:
        known = {*_ids(first)}
        rest = [each for each in self._list(patient, "summary").records if each["record"] not in known]
        return self._read(rest)

    def _read(self, listed: list[Json]) -> list[Json]:
        """Return the records that were decrypted."""
        by_custodian = dict[str, list[Json]]()
        for record in listed:
            by_custodian.setdefault(record["custodian"], []).append(record)
        reads = [partial(self._read_groups, some) for some in by_custodian.values()]
        return [*chain.from_iterable(_at_once(reads))]

    def _read_groups(self, listed: list[Json]) -> list[Json]:
        groups = [listed[at : at + DISCLOSED_MAX] for at in range(0, len(listed), DISCLOSED_MAX)]
        return [*chain.from_iterable(_at_once([partial(self._read_records, group) for group in groups]))]

    def _read_records(self, listed: list[Json]) -> list[Json]:
        read = self._request("/readings", {"records": [each["record"] for each in listed], "is_search": True})["read"]
        for each in read:
            key = bytes.fromhex(each["key"])
            commitment = bytes.fromhex(each["permit"]["commitment"])
            content = b"".join(decrypt_stream(key, [b64decode(each["content"])], commitment))
            if content.startswith(b"{"):  # Originals are HL7 v2 or XML.
                json.loads(content)
        return [each["permit"] for each in read]

    def _request(self, path: str, body: Json | None = None) -> Json:
        response: Json = json.loads(self._send(self._address + path, body)[1])
        return response

    def _send(self, url: str, body: Json | None = None) -> tuple[str, bytes]:
        """Return the address after all redirections, and the response."""
        headers = {"caretrace-person": self._person, "content-type": "application/json"}
        request = Request(url, json.dumps(body).encode() if body else None, headers)  # noqa: S310 - the test network's
        try:
            with self._turns, self._opener.open(request, timeout=_TIMEOUT_S) as response:
                return response.url, response.read()
        except (OSError, HTTPException) as error:
            raise CareTraceError("bench.failed", f"{url.partition('?')[0]} has failed: {error}") from None
