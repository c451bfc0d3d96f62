"""The groups of routes in ``/openapi.json``. Generated clients name their classes after them, so they never change."""

import re

_TAGS = {
    "node": r"GET /(livez|readyz|metrics|v1/(genesis|epochs|status|confirmed|last-hour))|POST /v1/checks",
    "transactions": r"\w+ /v1/(transactions|sponsor)\b.*",
    "ledger": r"GET /v1/(records|people)(/[^/]+)?|GET /v1/practitioners|POST /v1/(vault|log)/verify"
    r"|\w+ /v1/(resolve|blocks|state|events|ledger|links|guardians|evidence)\b.*",
    "fhir": r".*/fhir\b.*",
    "members": r"\w+ /v1/(hospitals|staff|members|proposals)\b.*",
    "people": r"\w+ /v1/(recovery|key-box|practitioners|people|patient-names|patient-files)\b.*",
    "records": r"\w+ /v1/([\w-]*records?|charts|erasures|corrections|patient-numbers|labels?|accesses)\b.*"
    r"|\w+ /v1/(vault|source)\b.*",
    "consents": r"\w+ /v1/(consents|care-teams|requests|treatments)\b.*",
    "emergencies": r"\w+ /v1/(cases|refused-emergencies|outage)\b.*",
    "research": r"\w+ /v1/(studies|research|ethics-boards)\b.*",
    "messages": r"\w+ /v1/messages\b.*",
    "audit": r"\w+ /v1/(audit|looks|officer|login-proofs)\b.*",
    "products": r"\w+ /(v1/products|v1/counter|v1/patient-recalls|verify|checkConnectivity)\b.*",
    "epcis": r"\w+ /epcis\b.*",
}


def openapi_tags_of(name: str) -> list[str]:
    """Return the first group that fits ``METHOD /path``, if there is one."""
    return [tag for tag, pattern in _TAGS.items() if re.fullmatch(pattern, name)][:1]
