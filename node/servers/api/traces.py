"""Decides which trace a response leaves for the patients whom it names. The middleware applies that to every route.

A route declares what it ``reveals``. If that is a patient's identity, consents, research, records or medicines, the
patient gets a daily entry in the access log, whoever has asked. So a new route is logged unless this file says
otherwise. There are three kinds of exceptions:

* The route leaves a trace ``ELSEWHERE``, such as a transaction on the ledger. A second one would only confuse.
* It leaves ``NONE``. Each such route is in the table of docs/security/traces.md, with its reason.
* It is logged ``IF_POSSIBLE``: a broken log must not stop a restriction, an emergency, a recall or a repair. Nor may it
  make an act look failed that was carried out, so this holds for every POST that does more than read.

The desk and privacy officers get more entries than these (``staff_access_events``). A patient and her delegates get
none. The gateway imports this file, so it must not load a node's components.
"""

from enum import Enum, auto

from node.servers.api.routes import DisclosureLevel, Route


class Trace(Enum):
    """What a response leaves in the access history of each patient whom it names."""

    REQUIRED = auto()
    """A daily entry. If that cannot be stored, the response is refused."""
    IF_POSSIBLE = auto()
    ELSEWHERE = auto()
    NONE = auto()


LOGGED_LEVELS = frozenset(
    {
        DisclosureLevel.IDENTITY,
        DisclosureLevel.CONSENTS,
        DisclosureLevel.TREATMENTS,
        DisclosureLevel.RESEARCH,
        DisclosureLevel.RECORDS,
        DisclosureLevel.CORRECTIONS,
        DisclosureLevel.FILE_NAMES,
        DisclosureLevel.GOODS,
    }
)

TRACED_ELSEWHERE = frozenset(
    {
        # On the ledger.
        "GET /v1/records",
        "GET /v1/charts",
        "POST /candidates",
        "POST /joint-candidates",
        "POST /permits",
        "POST /emergencies",
        "POST /v1/records",
        # The response is encrypted. The patient's hospital, which has made it, logs it.
        "GET /v1/studies/{study}/cohort",
        "GET /v1/studies/{study}/tickets/{did}",
    }
)

ON_LEDGER_IF_CHANGED = frozenset({"POST /v1/treatments", "POST /v1/treatments/end"})
"""They are logged only if they change nothing. Then they send no transaction, and still tell if she is treated."""

UNTRACED = frozenset(
    {
        # Deliveries.
        "POST /v1/patient-files",
        "POST /v1/patient-names",
        "POST /v1/patient-numbers",
        "POST /v1/record-pairings",
        "POST /v1/source/exports",
        "POST /v1/products/acts/{act}",
        "POST /v1/counter/give",
        # The search log has it.
        "GET /v1/patient-numbers",
        # Upkeep.
        "POST /v1/audit/owners",
        "POST /v1/vault/verify",
        # An entry would store the patient again.
        "POST /v1/audit/forget",
        "POST /v1/patient-names/forget",
    }
)

UNTRACED_FOR_PRACTITIONERS = frozenset(
    {
        # Searches, and the names of their own patients.
        "POST /v1/patient-names/find",
        "POST /v1/patient-names/show",
        "POST /demographics",
        # What is addressed to them.
        "GET /v1/practitioners/{did}/patients",
        "GET /v1/care-teams/{team}",
        "GET /v1/requests",
        "GET /v1/requests/{request}",
        "POST /v1/consents/check",
        # Each read asks for it, to verify the record.
        "GET /v1/records/{record}",
    }
)

UNFILTERED_ON_SOCKET = frozenset({"POST /v1/patient-names/find", "POST /v1/patient-names/show"})
"""On the node's socket, these tell a practitioner all that they tell the operator. So they are logged there."""

ABOUT_RECORDS_IN_BODY = frozenset({"POST /v1/consents/check"})
"""Neither their address nor their response need name the patient."""

NEVER_REFUSED = frozenset(
    {
        # A restriction begins with these lists.
        "GET /v1/consents",
        "GET /v1/consents/{consent}",
        "GET /v1/care-teams",
        "GET /v1/sensitive-records",
        "GET /v1/labels",
        "GET /v1/label-rules",
        "GET /v1/research/{did}",
        "GET /v1/research/{did}/file",
        "GET /v1/research/{did}/secrets/{reader}",
        "GET /v1/studies/{study}/participants/{did}",
        # A recall's patients.
        "GET /v1/counter/notices",
        "GET /v1/counter/scan",
        "GET /v1/products/implants",
        "GET /v1/products/lots/{gtin}/{lot:path}",
        # A repair begins with these lists.
        "GET /v1/misfiled-records",
        "GET /v1/mixed-up-records",
        "GET /v1/vault/refused",
    }
)

READS_BY_POST = frozenset({"POST /fhir/Consent/_search", "POST /v1/messages/list", "POST /v1/patient-names/list"})
"""The searches for a name and the check of a read are not among them, because an emergency needs them."""


def trace_of(route: Route, *, is_practitioner: bool = False) -> Trace:
    """Return the trace of a route for a caller who has no staff role, and does not act for the patient."""
    if route.reveals is DisclosureLevel.CONTENT or route.name in TRACED_ELSEWHERE:
        return Trace.ELSEWHERE
    if route.reveals not in LOGGED_LEVELS or route.name in UNTRACED:
        return Trace.NONE
    if is_practitioner and route.name in UNTRACED_FOR_PRACTITIONERS:
        return Trace.NONE
    only_reads = route.method == "GET" or route.name in READS_BY_POST
    return Trace.REQUIRED if only_reads and route.name not in NEVER_REFUSED else Trace.IF_POSSIBLE
