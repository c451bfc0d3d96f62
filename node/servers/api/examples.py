"""The introduction of ``/openapi.json``, and an example for each common operation. A test runs them with curl."""

INTRODUCTION = """\
**With curl, on the node's machine,** you can add and list records, look up people, consents, trails and blocks, and
fetch receipts. Use the Unix socket in the node's home, which needs no login. In a test network:

    SOCKET=caretrace-testnet/north/run/node.sock
    curl --unix-socket "$SOCKET" http://node/v1/status

In the examples, `$PATIENT` and `$READER` are DIDs, which `caretrace key list` shows. Other variables are ids from
earlier responses.

**Granting a consent and reading a record's content** need a person's signature. So does nearly every request over TCP.
Use the command `caretrace` or the Python library for those. Hospital software uses the FHIR gateway.
"""

_EXAMPLES = {
    "GET /readyz": ["/readyz"],
    "GET /v1/status": ["/v1/status"],
    "GET /v1/members": ["/v1/members"],
    "GET /v1/people/{did}": ["/v1/people/$PATIENT"],
    "GET /v1/practitioners": ["/v1/practitioners?member=south"],
    "POST /v1/records": [
        "/v1/records?patient=$PATIENT&category=laboratory&date=2026-11-03&wait=20",
        "-H 'Content-Disposition: attachment; filename=labs.csv' --data-binary @labs.csv",
    ],
    "GET /v1/records": ["/v1/records?patient=$PATIENT&limit=20"],
    "GET /v1/records/{record}": ["/v1/records/$RECORD"],
    "POST /v1/records/{record}/withdraw": ["/v1/records/$RECORD/withdraw?wrong_patient=true&by=eva", "-X POST"],
    "GET /v1/consents": ["/v1/consents?patient=$PATIENT"],
    "GET /v1/consents/{consent}": ["/v1/consents/$CONSENT"],
    "POST /v1/consents/check": [
        "/v1/consents/check",
        "-H 'Content-Type: application/json'",
        r'''-d "{\"requester\": \"$READER\", \"record\": \"$RECORD\", \"purpose\": \"TREAT\"}"''',
    ],
    "GET /v1/accesses": ["/v1/accesses?patient=$PATIENT"],
    "GET /v1/audit/patients/{did}": ["/v1/audit/patients/$PATIENT?from=2026-01-01T00:00:00Z"],
    "GET /v1/audit/records/{record}": ["/v1/audit/records/$RECORD"],
    "GET /fhir/AuditEvent": ["/fhir/AuditEvent?date=ge2026-01-01"],
    "GET /v1/blocks": ["/v1/blocks?limit=5"],
    "GET /v1/blocks/{height}": ["/v1/blocks/1"],
    "GET /v1/transactions/{tx_id}": ["/v1/transactions/$TRANSACTION"],
    "GET /v1/transactions/{tx_id}/receipt": ["/v1/transactions/$TRANSACTION/receipt?wait=20", "-o proof.receipt"],
}
"""By route: the path with its query, and further lines of curl's options."""


def example_of(route: str) -> str:
    """Return a route's example as Markdown; empty if it has none."""
    if route not in _EXAMPLES:
        return ""
    target, *options = _EXAMPLES[route]
    command = " \\\n  ".join([f'curl --unix-socket "$SOCKET" "http://node{target}"', *options])
    return f"Example:\n\n```sh\n{command}\n```"
