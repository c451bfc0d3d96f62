"""The privacy officer gets a few cases that say why, with the planted ones at the top, and judges each at once."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from node.hospital.access_log.officer import PrivacyOfficerQueries
from tests.support.city_hospital import CityHospital
from tests.support.fixtures.logs_of_other_systems_fixtures import HEADER, SETTINGS
from tests.support.fixtures.privacy_officer_commands_fixtures import ask, text_of
from tests.support.invented_hospital import SERVICES, Habits, Hospital
from tests.support.operated_nodes import Operated, operated
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.slow

SMALL = Habits(lines=5000, wards=6, ward_staff=10, service_staff=6, consults=0.02, curious=15, hunted=70)


@contextmanager
def imported(folder: Path, invent: Callable[[date], Hospital]) -> Iterator[tuple[Operated, Hospital]]:
    with operated(folder, names=("north",), settings=SETTINGS) as network:
        hospital = invent(datetime.fromtimestamp(network.chain.time_s, UTC).date() - timedelta(days=1))
        hospital.write(folder)
        for kind in ("staff", "patients", "encounters"):
            ask(network, "import", kind, str(folder / f"{kind}.csv"))
        network.ask("audit", "import", str(folder / "log.csv"), "--node", "north")
        yield network, hospital


def cases_of(network: Operated) -> dict[str, Any]:
    return ask(network, "cases", "--looks", "1000", "--by", "Ruth")


@pytest.fixture(scope="module")
def small(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Operated, Hospital]]:
    with imported(tmp_path_factory.mktemp("cases"), partial(Hospital, SMALL, seed=1)) as running:
        yield running


def test_each_planted_case_is_near_the_top_and_says_why(small: tuple[Operated, Hospital]) -> None:
    network, hospital = small

    found = cases_of(network)

    why = {name: found["cases"][rank - 1] for name, rank in hospital.ranks(found["cases"][:12]).items()}
    assert {name: (each["kind"], each["reasons"]) for name, each in why.items()} == {
        "spouse, other ward": ("employee", ["address", "surname", "no-treatment"]),
        "spouse, own ward": ("employee", ["address", "surname"]),
        "neighbour": ("employee", ["street", "no-treatment"]),
        "colleague of the same ward": ("colleague", ["team"]),
        "oneself": ("employee", ["oneself", "no-treatment"]),
        "one patient, many people": ("many-people", ["no-treatment"]),
        "one person, many patients": ("many-patients", ["no-treatment"]),
        "one person of a service, many patients": ("many-patients", []),
    }
    assert [each["department"] for each in found["services"]] == [*SERVICES]
    assert "such patients, and their peers have" in text_of(network, "cases")


def test_one_verdict_covers_all_looks_of_a_case_and_leaves_the_others_open(small: tuple[Operated, Hospital]) -> None:
    network, _ = small
    before = cases_of(network)
    crowd = next(each for each in before["cases"] if each["kind"] == "many-people")
    asked = crowd["looks"][0]["look"]
    verdicts = ("--unjustified", crowd["case"], "curiosity", "--justified", asked, "was called", "--by", "Ruth")
    assert "Ward" in text_of(network, "cases", crowd["case"]).split(asked)[1]

    signed = ask(network, "review", *verdicts, "--keep-open")

    after = cases_of(network)
    assert len(signed["findings"]) == crowd["total"] > 10
    assert (after["total"], after["open"]) == (before["total"], before["open"] - 1)
    assert [each["verdict"] for each in after["cases"][-1]["looks"][:2]] == ["justified", "unjustified"]
    assert (signed["scope"]["is_pending"], ask(network, "reviews")["is_intact"]) == (False, True)


def test_the_log_is_read_again_only_for_new_lines_and_never_shows_a_forgotten_patient(
    small: tuple[Operated, Hospital], monkeypatch: pytest.MonkeyPatch
) -> None:
    network, hospital = small
    before = cases_of(network)
    readings = []
    read = PrivacyOfficerQueries.cases
    monkeypatch.setattr(PrivacyOfficerQueries, "cases", lambda *arguments: readings.append(1) or read(*arguments))
    case = next(each for each in before["cases"] if each["reasons"] == ["street", "no-treatment"])
    patient = case["looks"][0]["patient"]

    def request(method: str, name: str, asked: object = None) -> httpx.Response:
        with httpx.Client(
            transport=httpx.HTTPTransport(uds=str(network.folder / "north/run/node.sock")), timeout=PATIENCE_S
        ) as node:
            return node.request(method, f"http://node/v1/officer/{name}", json=asked).raise_for_status()

    def seen_list() -> str:
        return request("POST", "cases", {"list_id": before["list_id"], "by": "Ruth"}).text

    ask(network, "review", "--unclear", case["case"], "to be asked", "--keep-open", "--by", "Ruth")
    assert (cases_of(network)["open"], readings) == (before["open"] - 1, [])
    assert request("GET", "inbox").json()["changes"] == before["changes"]

    (late := network.folder / "late.csv").write_text(f"{HEADER}{hospital.rows[0][0]},1,u1,Late,Chart\n")
    network.ask("audit", "import", str(late), "--node", "north")
    assert request("GET", "inbox").json()["changes"] > before["changes"]
    assert (patient["name"] in seen_list(), readings) == (True, [])
    assert (cases_of(network)["visits"], readings) == (before["visits"] + 1, [1])

    network.nodes["north"].patient_search.names.forget([patient["id"]])
    assert patient["name"] not in seen_list()


def test_nobody_judges_a_case_with_a_look_of_their_own(small: tuple[Operated, Hospital]) -> None:
    network, _ = small
    case = cases_of(network)["cases"][0]
    own = case["looks"][0]["account"]["id"]
    ask(network, "cases", "--by", own)

    said = text_of(network, "review", "--justified", case["case"], "I had to", "--keep-open", "--by", own, "--json")

    assert '"review.own"' in said


@pytest.mark.long
@pytest.mark.parametrize(
    ("habits", "dice"),
    [
        (Habits(), 2),
        (Habits(consults=0.05, uneven=0.6, curious=20, hunted=150), 3),
        (Habits(wards=5, ward_staff=60, by_services=0.5, consults=0.1, uneven=0.3, curious=30, hunted=200), 4),
        (Habits(wards=40, ward_staff=4, service_staff=8, by_services=0.1, consults=0.01, curious=12, hunted=100), 5),
    ],
)
def test_the_planted_cases_are_among_the_first_30_in_hospitals_of_other_habits(
    tmp_path: Path, habits: Habits, dice: int
) -> None:
    with imported(tmp_path, partial(Hospital, habits, seed=dice)) as (network, hospital):
        found = cases_of(network)

    assert None not in hospital.ranks(found["cases"][:30]).values()
    assert found["total"] <= 60


@pytest.mark.long
def test_other_kinds_of_cases_are_among_the_first_30_in_a_hospital_with_shifts_and_clinics(tmp_path: Path) -> None:
    with imported(tmp_path, partial(CityHospital, 20_000, seed=1)) as (network, hospital):
        found = cases_of(network)

    ranks = hospital.ranks(found["cases"][:30])
    assert [name for name, rank in ranks.items() if rank is None] == []
    assert "long" in found["cases"][ranks["one stranger, read all day"] - 1]["reasons"]
    assert found["cases"][ranks["account of somebody who has left"] - 1]["reasons"] == ["unlisted"]
