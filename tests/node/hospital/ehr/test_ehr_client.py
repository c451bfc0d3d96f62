"""The client of an EHR logs in, follows pages, waits when told to, and doubts a partial answer."""

import json
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from email.utils import formatdate
from threading import Event

import pytest

from node.hospital.ehr.fhir.client import (
    EhrClient,
    EhrDownError,
    EhrError,
    EhrRefusedError,
    EhrSearchResult,
    identifier_query,
)
from node.hospital.ehr.fhir.smart import create_missing_client_keys, load_keys, public_jwks
from node.settings.config import ConfigError, EhrSettings, parse_config
from node.settings.home import Home
from tests.support.fixtures.ehr_client_fixtures import bundle, by_epic
from tests.support.mock_ehr import CLIENT, SYSTEM, entry, mock_ehr, outcome, patient
from tests.support.patience import PATIENCE_S

SEARCH = "Condition?patient=p1"


class Clock:
    def __init__(self):
        self.now_s = int(time.time())
        self.pauses = []

    def wall_ms(self):
        return self.now_s * 1000

    def sleep(self, seconds):
        self.pauses.append(round(seconds))


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    made = Home(tmp_path_factory.mktemp("home"))
    made.key_file.parent.mkdir()
    create_missing_client_keys(made.ehr_key_file)
    return made


@pytest.fixture
def server(home):
    with mock_ehr() as ehr:
        ehr.keys = public_jwks(load_keys(home.ehr_key_file))["keys"]
        ehr.put(*(entry("Condition", f"c{each}", "Asthma") for each in range(7)))
        yield ehr


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def client(home, server, clock):
    return EhrClient(home, EhrSettings(fhir=f"{server.base}/", client_id=CLIENT), clock.wall_ms, clock.sleep)


def answer_once(server, *responses):
    waiting = [*responses]
    server.intercept = lambda _: waiting.pop(0) if waiting else None


def noted(severity, code, **more):
    return bundle({"resourceType": "OperationOutcome", "issue": [{"severity": severity, "code": code, **more}]})


def test_one_login_serves_all_pages_and_a_token_that_ends_between_two_pages_is_renewed(client, server):
    assert (len(client.search(SEARCH).resources), len(server.requests), len(server.logins)) == (7, 3, 1)
    assert "system/AllergyIntolerance.read" in server.logins[0]["scope"].split()

    server.intercept = lambda path: server.tokens.clear() if "_offset" not in path else None
    found = client.search(SEARCH)

    assert (len(found.resources), found.warning, len(server.logins)) == (7, "", 2)


def test_a_token_is_renewed_before_it_expires(client, server, clock):
    server.now_s = lambda: clock.now_s
    logins = []
    for later_s in (0, 260, 20):
        clock.now_s += later_s
        client.read("Condition/c1")
        logins.append(len(server.logins))

    assert (logins, len(server.requests)) == ([1, 1, 2], 3)


def test_nobody_waits_in_turn_for_a_login_that_hangs(client, server, monkeypatch):
    hangs, is_back = Event(), Event()
    log_in = server._log_in
    monkeypatch.setattr(server, "_log_in", lambda form: (hangs.set(), is_back.wait(), log_in(form))[-1])

    with ThreadPoolExecutor(20) as threads:
        try:
            reads = [threads.submit(client.read, "Condition/c1") for _ in range(20)]
            assert hangs.wait(PATIENCE_S)
            client.service.set_down("it hangs")
            assert {str(each.exception(PATIENCE_S)) for each in reads} == {"it hangs"}
        finally:
            is_back.set()
    client.service.set_down("")

    assert (client.read("Condition/c1") is not None, len(server.logins), client.outage) == (True, 1, "")


def test_a_login_that_fails_names_its_cause(home, server, clock, tmp_path):
    def failure(home, **settings):
        with pytest.raises(EhrDownError) as raised:
            EhrClient(home, EhrSettings(fhir=server.base, **settings), clock.wall_ms, clock.sleep).search(SEARCH)
        return str(raised.value)

    assert "set source.client_id" in failure(home)
    assert "invalid_client" in failure(home, client_id="another")
    assert "caretrace source key" in failure(Home(tmp_path), client_id=CLIENT)
    server.intercept = lambda _: outcome(401, "wrong audience")
    assert "refuses a new access token: wrong audience" in failure(home, client_id=CLIENT)
    assert (len(server.logins), os.stat(home.ehr_key_file).st_mode & 0o777) == (2, 0o600)


@pytest.mark.parametrize(("status", "header"), [(429, "7"), (503, "7"), (429, "date")])
def test_it_waits_as_long_as_the_ehr_asks(client, server, clock, status, header):
    value = formatdate(clock.now_s + 7, usegmt=True) if header == "date" else header
    answer_once(server, outcome(status, "slow down", **{"Retry-After": value}))

    assert (client.read("Condition/c1") is not None, clock.pauses) == (True, [7])


def test_it_waits_ever_longer_if_the_ehr_names_no_time_and_sends_nothing_during_a_long_pause(client, server, clock):
    server.intercept = lambda _: outcome(429, "slow down")
    with pytest.raises(EhrDownError, match="429"):
        client.search(SEARCH)
    assert clock.pauses == [1, 2, 4, 8, 16]

    server.intercept = lambda _: outcome(429, "later", **{"Retry-After": "600"})
    count = len(server.requests)
    for _ in range(2):
        with pytest.raises(EhrDownError, match="to wait 600 s"):
            client.search(SEARCH)
    assert (len(server.requests), "busy" in client.outage) == (count + 1, True)


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (bundle(total=2), "counts 2 results"),
        (bundle(outcome(0, "too many")[2]), "incomplete: too many"),
        (bundle({"resourceType": "Condition"}), "without a valid id"),
        (bundle({"resourceType": "Condition", "id": "../Patient/2"}), "without a valid id"),
        (bundle(link=[{"relation": "next", "url": f"{SEARCH}&_count=200"}]), "form a loop"),
        (bundle(meta={"security": [{"code": "REDACTED"}]}), "redacted"),
        (noted("warning", "suppressed", diagnostics="Not these"), "incomplete: Not these"),
        (noted("information", "suppressed"), "incomplete: suppressed"),
        (noted("warning", "business-rule", details="Break the glass first"), "Break the glass"),
        (noted("warning", "processing", details=by_epic("4131")), "incomplete"),
        (noted("warning", "processing", details=by_epic("4119")), ""),
        (noted("warning", "not-supported", diagnostics="_count is ignored"), ""),
        (noted("information", "informational", diagnostics="It took 3 ms"), ""),
        (noted("information", "processing", diagnostics="A filter applies"), "A filter applies"),
        (noted("information", "informational", details=by_epic("4134")), "incomplete"),
        (noted("warning", "processing", details=by_epic("4117")), ""),
    ],
)
def test_a_search_says_why_it_may_lack_something(client, server, answer, words):
    answer_once(server, answer)

    doubt = client.search(SEARCH).warning

    assert (words in doubt, bool(doubt)) == (True, bool(words))


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        ((200, {"Content-Type": "text/html"}, b"<html>Log in</html>"), "not a Bundle in JSON"),
        ((200, {}, outcome(0, "maintenance")[2]), "OperationOutcome: maintenance"),
        ((200, {"Content-Length": "999"}, b'{"resourceType": "Bundle"}'), "truncated"),
    ],
)
def test_an_answer_that_is_no_whole_result_is_an_error_and_never_an_empty_result(client, server, answer, words):
    answer_once(server, answer)

    with pytest.raises(EhrError, match=words):
        client.search(SEARCH)


@pytest.mark.parametrize(
    ("pages", "total", "words"),
    [
        (["a b", "c d"], None, ""),
        (["a b", "b c"], None, "pages repeat a result"),
        (["a b", "b c"], 2, "pages repeat a result"),
        (["a b", "b c"], 4, "counts 4 results, but has sent 3"),
        (["a b", "b c", "d"], 4, ""),
        (["a a", "b c"], None, ""),
        (["a b +x", "c +x"], None, ""),
        (["a b +x", "c"], 4, "counts 4 results, but has sent 3"),
        (["a b +Practitioner/x", "c"], 4, "counts 4 results, but has sent 3"),
    ],
)
def test_pages_that_may_have_skipped_a_result_give_a_warning(client, server, pages, total, words):
    def listed(name):
        kind, _, own_id = name.lstrip("+").rpartition("/")
        resource = {"resourceType": kind or "Condition", "id": own_id}
        return {"resource": resource, "search": {"mode": "include" if "+" in name else "match"}}

    def page(path):
        number = int(path.partition("&page=")[2] or 0)
        link = [{"relation": "next", "url": f"{SEARCH}&page={number + 1}"}] if pages[number + 1 :] else []
        return bundle(total=total, link=link, entry=[*map(listed, pages[number].split())])

    server.intercept = lambda path: page(path) if path.startswith("Condition") else None

    doubt = client.search(SEARCH).warning

    assert (words in doubt, bool(doubt)) == (True, bool(words))


@pytest.mark.parametrize(
    ("encoding", "label", "setting"),
    [
        ("utf-8", "; charset=ISO-8859-1", ""),
        ("utf-8", "", "windows-1250"),
        ("utf-16", "", ""),
        ("cp1250", '; charset="windows-1250"', ""),
        ("cp1250", "; charset=UTF-8", "windows-1250"),
    ],
)
def test_a_response_is_read_as_utf8_or_by_its_stated_encoding(home, server, clock, encoding, label, setting):
    settings = EhrSettings(fhir=server.base, client_id=CLIENT, fhir_encoding=setting)
    page = json.dumps(bundle(entry("Condition", "c1", "Jad pszczoły"))[2], ensure_ascii=False)
    answer_once(server, (200, {"Content-Type": f"application/fhir+json{label}"}, page.encode(encoding)))

    found = EhrClient(home, settings, clock.wall_ms, clock.sleep).search(SEARCH)

    assert "Jad pszczoły" in found.resources["Condition/c1"].decode()


def test_a_code_page_that_nobody_states_is_refused_with_the_setting(client, server):
    answer_once(server, (200, {}, '{"resourceType": "Bundle", "id": "ł"}'.encode("cp1250")))

    with pytest.raises(EhrError, match=r"not in UTF-8; set source\.fhir_encoding"):
        client.search(SEARCH)


@pytest.mark.parametrize("second", [outcome(500, "oops"), outcome(400, "the session has ended"), (200, {}, b"<html>")])
def test_a_page_that_fails_costs_no_earlier_page(client, server, second):
    server.intercept = lambda path: second if "_offset" in path else None

    found = client.search(SEARCH)

    assert (len(found.resources), "the pages after page 1 are missing" in found.warning) == (3, True)


@pytest.mark.parametrize(
    ("granted", "condition", "words"),
    [
        ("system/*.read", "", ""),
        ("openid user/Condition.cruds", "", ""),
        ("Condition.Read Condition.Search", "", ""),
        ("https://ehr.example/.default", "", ""),
        ("system/Patient.rs", "", "no scope to search Condition"),
        ("system/Condition.r patient/Condition.rs system/Condition.write", "", "no scope"),
        ("system/Condition.rs?category=urn:a|health-concern", "", "limited to system/Condition.rs?category"),
        ("system/Condition.rs?category=urn:a|health-concern", "category=health-concern", ""),
        ("system/Condition.rs?category=urn:a|health-concern", "category=problem-list-item", "limited"),
        ("system/Condition.rs?category=health-concern system/Condition.s", "", ""),
    ],
)
def test_a_search_is_doubted_if_the_token_grants_less(client, server, granted, condition, words):
    server.mode.token = lambda _, token: (200, {}, token | {"scope": granted})

    doubt = client.search_patient("Condition", "p1", condition).warning

    assert (words in doubt, bool(doubt)) == (True, bool(words))


def test_a_401_for_one_type_is_no_outage_and_costs_one_more_login(client, server):
    client.search(identifier_query("Patient", f"{SYSTEM}|4711"))
    server.intercept = lambda path: outcome(401, "not this type") if path.startswith("Goal") else None
    for _ in range(3):
        with pytest.raises(EhrRefusedError, match="401: not this type"):
            client.search("Goal?patient=p1")
    assert (client.outage, len(server.logins)) == ("", 2)

    server.intercept = lambda _: outcome(401, "the client is blocked")
    with pytest.raises(EhrDownError, match="blocked"):
        client.search("Goal?patient=p1")


@pytest.mark.parametrize("is_announced", [True, False])
@pytest.mark.parametrize("algorithm", ["RS384", "ES384"])
def test_it_logs_in_with_the_one_algorithm_that_the_ehr_accepts(home, server, clock, algorithm, is_announced):
    server.algorithms = [algorithm]
    settings = EhrSettings(fhir=server.base, client_id=CLIENT, token_url=f"{server.origin}/token" * (not is_announced))

    assert EhrClient(home, settings, clock.wall_ms, clock.sleep).read("Condition/c1")


def test_a_home_of_an_earlier_release_logs_in_with_its_one_key_and_learns_how_to_get_the_other(home, server, tmp_path):
    earlier = Home(tmp_path)
    earlier.key_file.parent.mkdir()
    shutil.copy(home.ehr_key_file, earlier.ehr_key_file)

    def read():
        return EhrClient(earlier, EhrSettings(fhir=server.base, client_id=CLIENT), Clock().wall_ms, print).read(
            "Goal/1"
        )

    assert read() is None
    server.algorithms = ["ES384"]
    with pytest.raises(EhrDownError, match="requires ES384, so run caretrace source key"):
        read()
    assert [each.name for each in create_missing_client_keys(earlier.ehr_key_file)] == ["source-es384.pem"]
    assert public_jwks(load_keys(earlier.ehr_key_file))["keys"][0] == server.keys[0]


def test_the_token_follows_neither_a_link_nor_a_redirect_to_another_server(client, server):
    with mock_ehr() as other:
        address = f"{other.base}/{SEARCH}"
        answer_once(server, bundle(link=[{"relation": "next", "url": address}]), (302, {"Location": address}, b""))
        assert "another address" in client.search(SEARCH).warning
        with pytest.raises(EhrRefusedError, match="redirects are not followed"):
            client.search(SEARCH)

        assert other.requests == []


def test_a_server_that_finds_nothing_by_a_bare_id_is_asked_with_the_type(client, server):
    server.intercept = lambda path: outcome(400, "no such id") if "=Patient/" in path else None
    assert client.search_patient("Device", "p1", "") == EhrSearchResult({}, "")

    server.intercept = lambda path: bundle(entry("Device", "g1", "Walk")) if "=Patient/p1" in path else None
    assert [*client.search_patient("Device", "p1", "").resources] == ["Device/g1"]


def test_only_the_ehr_s_own_404_or_410_means_that_a_resource_is_gone(client, server):
    server.delete("Condition/c1")
    assert (client.read("Condition/c1"), client.read("Condition/c9")) == (None, None)

    answer_once(server, (404, {"Content-Type": "text/html"}, b"<html>nginx</html>"))
    with pytest.raises(EhrRefusedError):
        client.read("Condition/c2")


def test_a_number_may_have_any_character(client, server):
    server.put(patient("p1", "47,11&x=|$"))
    assert [*client.search(identifier_query("Patient", f"{SYSTEM}|47,11&x=|$")).resources] == ["Patient/p1"]


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ('fhir = "http://ehr.example/fhir"', "source.fhir"),
        ('fhir = "https://user:secret@ehr.example/fhir"', "source.fhir"),
        ('mllp = "2575"', "source.mllp"),
        ('mllp = "10.0.0.5:2575"', "source.mllp_senders"),
        ('mllp_senders = ["engine.example"]', "source.mllp_senders"),
        ('searches = ["Patient"]', "source.searches"),
        ('fhir = "https://ehr.example/fhir"', "patient_number_system"),
    ],
)
def test_settings_that_are_unsafe_or_cannot_work_are_refused(settings, field):
    system = "" if field == "patient_number_system" else SYSTEM
    text = (
        f'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\npatient_number_system = "{system}"\n[source]\n{settings}'
    )

    with pytest.raises(ConfigError) as raised:
        parse_config(text.encode(), {})

    assert raised.value.field == field
