"""Commands accept the names that they print, and no hospital can capture a consent with a name of its choice."""

import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from caretrace import CareTraceError, Client, Wallet
from tests.cli.conftest import enrol
from tests.support.chain import NAMES
from tests.support.governance_ledger import card, vote_for
from tests.support.operated_nodes import Operated, operated
from tests.support.patience import until
from tests.support.program import PATIENCE_S

AMAL = "Dr Amal Haddad"
ZOE = "Zoë O'Brien"


class Names:
    """Pia is Zoë O'Brien to North. South is "St Mary's Clinic", and calls ben Dr Amal Haddad. Eve works at North."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        enrol(network)
        self.ask("key new eve --kind practitioner --no-passphrase")
        self.ask("practitioner enrol eve --role nurse")
        self.ask('patient name N-1 --given Zoë --family "O\'Brien" --born 1961-04-03 --patient pia')
        self.ask('staff hospital "St Mary\'s Clinic"', "south")
        self.rename("ben", AMAL, "south")
        self.pia, self.ben, self.eve = (network.ask("key", "show", name)["did"] for name in ("pia", "ben", "eve"))

    def ask(self, line: str, node: str = "north", exit_code: int = 0) -> dict[str, Any]:
        return self.network.ask(*shlex.split(line), "--node", node, exit_code=exit_code)

    def refusal(self, line: str, node: str = "north", exit_code: int = 2) -> dict[str, Any]:
        return self.ask(line, node, exit_code)["error"]

    def rename(self, who: str, name: str, node: str) -> None:
        self.ask(f'staff name {who} "{name}"', node)
        until(lambda: name in self.ask(f"staff list {node} --whole-ledger")["names"].values())

    def grant(self, to: str) -> tuple[list[str], str]:
        """Return whom the consent names, and what the patient was told."""
        done = self.network.run(*shlex.split(f'consent grant --patient pia --to "{to}" --purpose TREAT --node north'))
        assert done.exit_code == 0, done.output
        provision = self.ask("consent list pia")["consents"][0]["provision"]
        return [*provision["practitioners"], *provision["members"], *provision["roles"]], done.stderr

    def add(self, name: str, content: str) -> str:
        (self.network.folder / name).write_text(content)
        return self.ask(f'record add "{self.network.folder / name}" --patient pia')["record"]


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Names]:
    """For the tests that give nobody another name."""
    with operated(tmp_path_factory.mktemp("names")) as network:
        yield Names(network)


@pytest.fixture
def changing(tmp_path) -> Iterator[Names]:
    with operated(tmp_path) as network:
        yield Names(network)


# --- Recipients -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "typed",
    [AMAL, "dr amal  HADDAD", f"{AMAL} (south)", f"{AMAL}, South Hospital", f"{AMAL}, physician, St Mary's Clinic"],
)
def test_another_hospitals_name_for_a_physician_selects_her_and_shows_who_that_is(names: Names, typed: str) -> None:
    recipients, told = names.grant(typed)

    assert recipients == [names.ben]
    assert "ben: physician at south" in told


@pytest.mark.parametrize(
    ("typed", "meant"), [("St Mary's Clinic", "south"), ("st mary's clinic/physician", "south/physician")]
)
def test_a_hospitals_display_name_selects_it_and_shows_the_member(names: Names, typed: str, meant: str) -> None:
    recipients, told = names.grant(typed)

    assert recipients == [meant]
    assert "the member south" in told


def test_other_commands_take_the_same_names(names: Names) -> None:
    assert names.ask('members show "St Mary\'s Clinic"')["name"] == "south"
    assert names.ask('members show "North Hospital"')["name"] == "north"
    names.ask(f'consent team form --patient pia --with "{AMAL}"')
    assert names.ben in str(names.ask("consent team list --patient pia"))


@pytest.mark.parametrize("typed", ["Dr Amal", "Amal Haddad", f"{AMAL} (north)", f"{AMAL}, nurse, south"])
def test_a_part_of_a_name_or_a_wrong_addition_selects_nobody(names: Names, typed: str) -> None:
    refusal = names.refusal(f'consent grant --patient pia --to "{typed}" --purpose TREAT')

    assert refusal["message"] == f"no practitioner is known here as {typed}"


def test_a_name_that_two_have_is_refused_with_the_choices(changing: Names) -> None:
    grant = f'consent grant --patient pia --to "{AMAL}" --purpose TREAT'
    changing.ask(f'staff hospital "{AMAL}"')
    like_a_hospital = changing.refusal(grant)
    changing.rename("eve", AMAL, "north")
    like_a_colleague = changing.refusal(grant)

    assert "north (a whole hospital)" in like_a_hospital["hint"]
    assert f"{changing.ben} (physician at south)" in like_a_colleague["hint"]
    assert f"{changing.eve} (nurse at north)" in like_a_colleague["hint"]
    assert changing.ask("consent list pia")["consents"] == []
    assert changing.grant(f"{AMAL} (south)")[0] == [changing.ben]


def test_no_hospital_can_take_a_name_on_the_ledger_or_one_that_a_key_could_have(changing: Names) -> None:
    changing.ask('staff hospital "North Hospital"', "south")
    changing.rename("ben", "eve", "south")
    assert changing.grant("North Hospital")[0] == ["north"]
    assert changing.grant("eve")[0] == [changing.eve]

    changing.rename("ben", "bob", "south")
    refusal = changing.refusal("consent grant --patient pia --to bob --purpose TREAT", exit_code=5)
    assert '"bob (south)"' in refusal["hint"]
    assert changing.grant("bob (south)")[0] == [changing.ben]


@pytest.mark.parametrize("forged", [f"{AMAL} (north)", f"{AMAL}, North Hospital"])
def test_a_name_that_ends_with_another_hospital_selects_nobody(changing: Names, forged: str) -> None:
    changing.rename("ben", forged, "south")

    refusal = changing.refusal(f'consent grant --patient pia --to "{forged}" --purpose TREAT')

    assert refusal["message"] == f"no practitioner is known here as {forged}"


@pytest.mark.parametrize(
    ("called", "line", "exit_code", "hint"),
    [
        ("Reproductive Health", '--to north --except "reproductive health"', 2, "give the code"),
        ("Mercy", "--to Mercy", 5, "or name a hospital"),
        ("Mercy", "--to Mercy/physician", 2, "MEMBER/ROLE"),
    ],
)
def test_a_hospital_is_not_selected_by_a_topic_or_one_word(
    changing: Names, called: str, line: str, exit_code: int, hint: str
) -> None:
    changing.ask(f'staff hospital "{called}"')

    assert hint in changing.refusal(f"consent grant --patient pia {line} --purpose TREAT", exit_code=exit_code)["hint"]


def test_the_words_of_a_topic_do_not_except_a_member_whose_ledger_name_they_spell(changing: Names) -> None:
    vote_for(changing.network.chain, card("reproductive-health"), *NAMES[:3])
    grant = "consent grant --patient pia --to north --purpose TREAT --except"

    hint = changing.refusal(f'{grant} "reproductive health"')["hint"]
    changing.ask(f"{grant} reproductive-health")

    assert "give the code: SEX" in hint
    (consent,) = changing.ask("consent list pia")["consents"]
    assert [each["members"] for each in consent["provision"]["provisions"]] == [["reproductive-health"]]


def test_a_program_must_name_the_member_because_nobody_sees_who_is_meant(names: Names) -> None:
    pia = Client(
        names.network.folder / "north", Wallet(names.network.folder / "wallet"), signer="pia", timeout_s=PATIENCE_S
    )
    for typed, hint in ((AMAL, f'"{AMAL} (south)"'), ("St Mary's Clinic", "write south")):
        with pytest.raises(CareTraceError) as refused:
            pia.consents.grant(to=typed, purposes="TREAT")
        assert hint in str(refused.value)

    pia.consents.grant(to=f"{AMAL} (south)", purposes="TREAT")

    assert names.ask("consent list pia")["consents"][0]["provision"]["practitioners"] == [names.ben]


# --- Patients ---------------------------------------------------------------------------------------------------------


def test_the_operator_finds_a_patient_by_her_whole_name_and_that_is_logged(names: Names) -> None:
    typed = "zoe\u0308 o'brien"

    done = names.network.run("consent", "exclude", "--patient", typed, "--to", "eve", "--node", "north")

    assert done.exit_code == 0, done.output
    assert done.stderr.count(f"the patient is {ZOE}, born 1961-04-03, MRN N-1") == 1
    assert names.ask("patient searches")["searches"][0]["found"][0].endswith("N-1")
    assert "south finds no patient" in names.refusal(f'record list "{ZOE}"', "south")["message"]
    assert names.pia in names.refusal('record list "Zoe O\'Brien"')["hint"]


def test_a_whole_name_makes_no_patient_the_delegate_of_another(changing: Names) -> None:
    changing.network.ask("key", "new", "ute", "--no-passphrase")
    changing.ask("patient register ute")

    refusal = changing.refusal(f'patient delegate --to "{ZOE}" --scope read --until 30d --as ute')

    assert ZOE in refusal["message"]


def test_a_patient_objects_and_is_checked_under_the_names_that_the_hospital_prints(changing: Names) -> None:
    record = changing.add("note.txt", "made up")

    assert changing.ask(f"consent check --to N-1 --record {record} --purpose TREAT")["decision"] == "permit"
    assert changing.ask(f'treatment object South --patient "{ZOE}"')["exclusion"]


def test_a_patients_namesake_counts_also_without_a_chart(changing: Names) -> None:
    changing.ask('patient name N-2 --given "Zoë Anne" --family "O\'Brien" --born 1990-01-02')

    hint = changing.refusal(f'record list "{ZOE}"')["hint"]

    assert f"{changing.pia} ({ZOE}, born 1961-04-03, MRN N-1)" in hint
    assert "born 1990-01-02, MRN N-2" in hint


def test_the_operator_lists_her_own_patients_in_pages_and_each_sees_that(changing: Names) -> None:
    dids = {}
    for name, node in (("ute", "north"), ("sue", "south")):
        dids[name] = changing.network.ask("key", "new", name, "--no-passphrase")["did"]
        changing.ask(f"patient register {name}", node)
    assert "name and number" not in str(changing.ask("audit patient ute --looks"))

    first = changing.ask("patient list --limit 1")
    rest = changing.ask(f"patient list --after {first['next']}")

    listed = {each["patient"]: each["name"] for each in first["patients"] + rest["patients"]}
    assert (listed, rest["next"]) == ({changing.pia: ZOE, dids["ute"]: None}, None)
    assert "name and number" in str(changing.ask("audit patient ute --looks"))
    assert len(changing.ask("patient searches")["searches"]) >= 2


# --- Files ------------------------------------------------------------------------------------------------------------


def test_a_file_name_means_the_latest_version_with_that_name(names: Names) -> None:
    first = names.add("résumé cardio.txt", "first")
    file = names.network.folder / "résumé cardio.txt"
    file.write_text("second")

    amended = names.ask(f'record amend "{file.name}" "{file}" --patient pia')
    names.ask(f'record get "{file.name}" --patient pia --out "{file}.read"')
    withdrawn = names.ask(f'record withdraw "{file.name}" --patient pia')

    assert (amended["amends"], withdrawn["amends"]) == (first, amended["record"])
    assert file.with_name(f"{file.name}.read").read_text() == "second"


def test_a_file_name_says_which_record_it_has_selected(names: Names) -> None:
    record = names.add("echo.txt", "made up")

    done = names.network.run("record", "show", "echo.txt", "--patient", "pia", "--node", "north")

    assert f"the file is {record}: document at north" in " ".join(done.stderr.split())


def test_a_file_name_that_two_records_have_is_refused_with_both(names: Names) -> None:
    records = [names.add("scan.txt", content) for content in ("left", "right")]

    hint = names.refusal("record show scan.txt --patient pia")["hint"]

    assert all(record in hint for record in records)


def test_another_hospital_gets_one_answer_whether_a_file_exists_or_not(names: Names) -> None:
    read = "record get hiv.txt --patient pia --as ben --purpose TREAT --out nowhere"
    before = names.refusal(read, "south")
    names.add("hiv.txt", "made up")

    assert names.refusal(read, "south") == before
    assert "file name" in before["message"]
