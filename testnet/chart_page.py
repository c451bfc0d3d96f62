"""Sends the requests of the staff pages for a chart's first screen, in their order, without a browser.

It follows ``recordsOf`` in ``node/web/pages/patient.js``, and ``Chart.open`` in ``node/web/pages/chart/chart.js``.
"""

import json
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.keys.encryption import decrypt_stream
from caretrace.protocol.access import DISCLOSED_MAX

_PHYSICIAN = "ito"
_GROUPS_AT_ONCE = 4
_TIMEOUT_S = 120.0


class ChartPageClient:
    """A physician's session on the staff pages of a test network."""

    def __init__(self, address: str) -> None:
        """Log in at the gateway with this address."""
        self._address = address
        self._person = ""
        self._opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())
        provider, _ = self._send(f"{address}/login")
        self._send(f"{provider}&login_hint={_PHYSICIAN}")
        session = self._request("/session")
        self._person = session["person"]
        self._did = session["did"]

    def load_first_screen(self, patient: str) -> int:
        """Choose a patient, and at once open the summary. Return how many records its safety sections have."""
        overview = f"/v1/records?patient={patient}&overview="
        with ThreadPoolExecutor() as pool:
            name = pool.submit(self._request, "/v1/patient-names/show", {"patients": [patient]})
            cases = pool.submit(self._request, f"/v1/cases?practitioner={self._did}")
            self._request(f"{overview}counts")
            name.result()
            cases.result()
            recalls = pool.submit(self._request, f"/v1/patient-recalls?patient={patient}")
            count = sum(pool.map(self._read_overview, (f"{overview}allergy", f"{overview}early")))
            recalls.result()
        return count

    def _read_overview(self, path: str) -> int:
        listed = self._request(path)["records"]
        with ThreadPoolExecutor(_GROUPS_AT_ONCE) as pool:
            groups = (listed[at : at + DISCLOSED_MAX] for at in range(0, len(listed), DISCLOSED_MAX))
            return sum(pool.map(self._read_records, groups))

    def _read_records(self, listed: list[Json]) -> int:
        read = self._request("/readings", {"records": [each["record"] for each in listed], "is_search": True})["read"]
        for each in read:
            key = bytes.fromhex(each["key"])
            commitment = bytes.fromhex(each["permit"]["commitment"])
            content = b"".join(decrypt_stream(key, [b64decode(each["content"])], commitment))
            if content.startswith(b"{"):  # Originals are HL7 v2 or XML.
                json.loads(content)
        return len(read)

    def _request(self, path: str, body: Json | None = None) -> Json:
        response: Json = json.loads(self._send(self._address + path, body)[1])
        return response

    def _send(self, url: str, body: Json | None = None) -> tuple[str, bytes]:
        """Return the address after all redirections, and the response."""
        headers = {"caretrace-person": self._person, "content-type": "application/json"}
        request = Request(url, json.dumps(body).encode() if body else None, headers)  # noqa: S310 - the test network's
        try:
            with self._opener.open(request, timeout=_TIMEOUT_S) as response:
                return response.url, response.read()
        except (OSError, HTTPException) as error:
            raise CareTraceError("bench.failed", f"{url.partition('?')[0]} has failed: {error}") from None
