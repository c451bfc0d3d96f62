"""Each request needs its own SMART scope. No other letter or type replaces it."""

from tests.support.fhir_gateways import DID, LABORATORY, PIA, code_of, observation
from tests.support.sso_hospital import TOKEN_URL, bearer, token_form

OF_PIA = f"patient={DID['value']}"
# The method and path, the token's scopes, and the scope that the refusal asks for.
REFUSED = [
    ("GET /Observation/r-1", "user/*.cus", "user/Observation.r"),
    (f"GET /Observation?{OF_PIA}", "user/*.cru", "user/Observation.s"),
    ("GET /Patient/$ihe-pix", "user/*.cru", "user/Patient.s"),
    ("POST /Patient/$match", "user/*.cru", "user/Patient.s"),
    ("POST /Patient/1/$break-the-glass", "user/*.cus", "user/Patient.r"),
    ("POST /Patient/$vouch", "user/*.cus", "user/Patient.r"),
    ("POST /DocumentReference/r-1/$request-access", "user/*.cus", "user/DocumentReference.r"),
    (f"GET /DocumentReference/$docref?{OF_PIA}", "user/*.cru", "user/DocumentReference.s"),
    (f"GET /DocumentReference/$docref?{OF_PIA}", "user/*.cus", "user/DocumentReference.rs"),
    ("GET /Patient/1/$everything?_type=Condition", "user/*.r", "user/Condition.rs"),
    ("GET /Patient/1/$everything?_type=Condition", "user/Patient.r user/*.s", "user/Condition.rs"),
    (
        f"GET /DiagnosticReport?{OF_PIA}&_include=DiagnosticReport:result",
        "user/DiagnosticReport.r user/*.s",
        "user/Observation.r",
    ),
]


async def with_scope(hospital, scope):
    answer = await hospital.client.post(TOKEN_URL, data=token_form(scope=scope))
    return bearer(answer.json()["access_token"])


def transaction(*entries):
    listed = [{"request": {"method": method, "url": url}, "resource": resource} for method, url, resource in entries]
    return {"resourceType": "Bundle", "type": "transaction", "entry": listed}


async def test_a_refusal_names_the_scope_that_is_missing(south):
    for request, scope, missing in REFUSED:
        headers = bearer(await south.token("ito", scope=scope))

        refusal = await south.ask("ito", *request.split(), 403, headers=headers)

        assert code_of(refusal) == "token.scope", request
        assert refusal["issue"][0]["diagnostics"].endswith(missing), request


async def test_each_entry_of_a_transaction_needs_the_scope_of_its_type_and_method(north, chain):
    result = observation(await north.create_patient("N-1"), id="K1")
    height = chain.kept.head.height

    for method, url, scope in (
        ("PUT", "Observation/K1", "system/*.c"),
        ("POST", "Observation", "system/*.u"),
        ("POST", "Observation", "system/Condition.cu"),
    ):
        sent = transaction((method, url, result))
        refusal = await north.ask(LABORATORY, "POST", "", 403, json=sent, headers=await with_scope(north, scope))
        assert code_of(refusal) == "token.scope", scope

    assert chain.kept.head.height == height


async def test_a_transaction_links_an_mrn_only_with_the_scope_to_create_patients(north, nodes):
    patient = {"resourceType": "Patient", "identifier": [{"system": "urn:oid:2.999.1", "value": "N-2"}, DID]}
    result = observation("", subject={"identifier": DID})
    sent = transaction(("POST", "Patient", patient), ("POST", "Observation", result))

    for scope, owner in (("system/Observation.c", None), ("system/*.c", PIA.key)):
        await north.ask(LABORATORY, "POST", "", json=sent, headers=await with_scope(north, scope))
        assert nodes["north"].mrn_index.owner("urn:oid:2.999.1|N-2") == owner
