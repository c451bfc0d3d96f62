"""The operator says which keys and logins are one practitioner's, at an enrolment or later."""

from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caretrace import CareTraceError
from caretrace.protocol.people import EnrolWithKeeper
from cli.commands import practitioner
from cli.commands.setup import steps
from cli.commands.setup.wizard import SetupWizard
from cli.diagnostics.purpose import diagnose_purpose
from cli.founding.new_member import session_for_home
from node.hospital.sso.users import StaffKeyStore
from node.hospital.vault.folder import PrivateFolder
from node.settings.home import Home
from tests.support.api_server import services_of
from tests.support.operated_nodes import operated
from tests.support.small_ledger import service

pytestmark = pytest.mark.slow


class Staff:
    """Pia shares with south and west, and has blocked Eric of south."""

    def __init__(self, network):
        self.network = network
        self.numbers = count()
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "pia", "--node", "north")
        (network.folder / "note.txt").write_text("well")
        about = ("--patient", "pia", "--node", "north")
        self.record = network.ask("record", "add", f"{network.folder}/note.txt", "--category", "note", *about)["record"]
        self.enrol("eric", "--name", "Dr. Eric Ex")
        for hospital in ("south", "west"):
            network.ask("consent", "grant", "--to", hospital, "--purpose", "TREAT", *about)
        network.ask("consent", "exclude", "--to", "eric", *about)

    def run(self, *words, node="south", exit_code=0, **more):
        result = self.network.run(*words, "--node", node, **more)
        assert result.exit_code == exit_code, result.output
        return " ".join(result.output.split())

    def enrol(self, who, *options, **more):
        self.network.ask("key", "new", who, "--kind", "practitioner", "--no-passphrase")
        return self.run("practitioner", "enrol", who, "--role", "physician", *options, **more)

    def reads(self, who, node="south"):
        out = self.network.folder / f"read-{next(self.numbers)}"
        asked = ("record", "get", self.record, "--as", who, "--purpose", "TREAT", "--out", str(out), "--node", node)
        return {0: True, 4: False}[self.network.run(*asked).exit_code]

    def pairs(self):
        return len(self.network.ask("officer", "duplicates", "--node", "south")["pairs"])


@contextmanager
def staffed(folder, version=8, settings=""):
    with operated(folder, names=("north", "south", "west"), version=version, settings=settings) as network:
        yield Staff(network)


@pytest.fixture
def staff(tmp_path):
    with staffed(tmp_path) as made:
        yield made


@pytest.mark.parametrize("quiet", [(), ("--yes",)])
def test_a_script_cannot_enrol_a_known_name_until_it_says_who_that_is(staff, quiet):
    staff.run("practitioner", "revoke", "eric")
    enrol = ("practitioner", "enrol", "eric-2", "--role", "physician", "--name", "EX, Eric")

    assert "--same-as eric" in staff.enrol("eric-2", "--name", "EX, Eric", *quiet, exit_code=4)
    assert len(staff.network.ask("practitioner", "list", "--node", "south")["practitioners"]) == 1

    staff.run(*enrol, "--same-as", "eric")
    assert (staff.reads("eric-2"), staff.pairs()) == (False, 0)


def test_a_namesake_is_enrolled_and_a_staff_list_can_repeat_its_own_people(staff):
    staff.enrol("other", "--name", "Eric Ex", "--other-person")

    for who in ("eric", "other"):
        staff.run("practitioner", "enrol", who, "--role", "physician", "--name", "Eric Ex")

    assert (staff.reads("eric"), staff.reads("other"), staff.pairs()) == (False, True, 0)


def test_a_known_name_that_is_given_later_gets_a_hint_that_makes_the_block_follow(staff):
    staff.run("practitioner", "revoke", "eric")
    staff.enrol("eric-2")

    warned = staff.run("staff", "name", "eric-2", "EX, Eric")
    assert (staff.reads("eric-2"), staff.pairs()) == (True, 1)

    hint = warned.partition("link them: caretrace ")[2].split()[:4]
    assert hint == ["practitioner", "link", "eric-2", "eric"]
    staff.run(*hint)
    assert (staff.reads("eric-2"), staff.pairs()) == (False, 0)
    assert "also the name" not in staff.run("staff", "name", "eric-2", "Eric Ex")


@pytest.mark.parametrize(("answer", "reads"), [("yes", False), ("no", True)])
def test_a_terminal_asks_about_a_known_name_and_the_answer_settles_it(staff, monkeypatch, answer, reads):
    monkeypatch.setattr(practitioner, "should_confirm", lambda yes: not yes)

    said = staff.enrol("other", "--name", "Eric Ex", input=f"maybe\n{answer}\n")

    assert "Is this the same person?" in said
    assert "also the name" not in said
    assert (staff.reads("other"), staff.pairs()) == (reads, 0)


def test_a_third_key_gets_all_blocks_and_a_wrong_link_is_corrected_without_losing_the_others(staff):
    staff.enrol("eric-2", "--same-as", "eric")
    staff.enrol("eric-3", "--same-as", "eric-2")
    staff.enrol("carl")
    staff.enrol("carl-2", "--same-as", "carl")
    staff.run("practitioner", "link", "carl", "eric-3")
    assert [staff.reads(who) for who in ("eric-3", "carl", "carl-2")] == [False] * 3

    staff.run("practitioner", "unlink", "carl", "carl-2")

    assert [staff.reads(who) for who in ("eric-2", "eric-3", "carl", "carl-2")] == [False, False, True, True]
    linked = staff.network.ask("officer", "duplicates", "--node", "south")["linked"]
    assert sorted(len(each["dids"]) for each in linked) == [2, 3]


def test_a_block_follows_a_new_key_to_another_hospital_which_cannot_draw_in_a_colleague(staff):
    said = staff.enrol("at-west", "--same-as", "eric", node="west")
    assert ("Ask south to link them too" in said, staff.reads("at-west", "west")) == (True, False)

    staff.enrol("carl")
    staff.run("practitioner", "link", "at-west", "carl", node="west")
    staff.run("practitioner", "link", "eric", "at-west")

    assert staff.reads("carl")


@pytest.mark.parametrize(
    ("words", "exit_code", "said"),
    [
        ("link eric eric", 1, "cannot be linked to itself"),
        ("link eric pia", 4, "only the DIDs of practitioners"),
        ("unlink eric", 2, "linked to nobody else"),
        ("enrol pia --role nurse --same-as eric --no-wait", 2, "--no-wait"),
    ],
)
def test_mistakes_are_refused(staff, words, exit_code, said):
    assert said in staff.run("practitioner", *words.split(), exit_code=exit_code)


def test_before_version_8_an_enrolment_warns_and_the_officer_sees_the_pair(tmp_path, monkeypatch):
    monkeypatch.setattr(practitioner, "should_confirm", lambda yes: not yes)
    with staffed(tmp_path, 7) as staff:
        assert "must block it again" in staff.enrol("eric-2", "--name", "Eric Ex")
        assert "linking needs protocol version 8" in staff.run("officer", "duplicates")
        assert "version 8" in staff.enrol("eric-3", "--same-as", "eric", exit_code=1)
        assert len(staff.network.ask("practitioner", "list", "--node", "south")["practitioners"]) == 2

        staff.run("practitioner", "unlink", "eric-2", "--from", "eric")
        assert staff.pairs() == 0


# --- A change of the login provider -----------------------------------------------------------------------------------

OLD = "https://old.example"
NEW = "https://new.example"


@pytest.fixture
def logins(tmp_path, request):
    """Two people have logged in at south under an older release, which has left only their key files."""
    with operated(tmp_path, names=("south",), version=getattr(request, "param", 8)) as network:
        config = tmp_path / "south" / "config.toml"
        config.write_text(f'{config.read_text()}[gateway]\nissuer = "{OLD}"\nurl = "https://south.example"\n')
        south = network.nodes["south"]
        folder = PrivateFolder(services_of(south, network.chain).logins_folder)
        keys = StaffKeyStore(folder, south.custodian.encryption_key, south.custodian.encryption_secrets, lambda _: None)
        for subject in ("uid=ben,ou=staff", "Ana@south.example"):
            made = keys.load_or_create(OLD, subject, 0)
            enrolment = EnrolWithKeeper(made.sealing_key, "nurse", 0, network.chain.time_s + 3600, kept_by_member=True)
            person = SimpleNamespace(key=made.did, seed=made.signing)
            network.chain.do("identity.enrol_practitioner/2", enrolment, [person, service("south")], "south")
        yield network


def outlooks(network, *words):
    return [each["next_login"] for each in network.ask("login", *words, "--node", "south")["accounts"]]


def test_the_operator_sees_whom_a_new_issuer_affects_and_maps_them_all(logins):
    assert outlooks(logins, "accounts") == ["unchanged"] * 2
    assert outlooks(logins, "accounts", "--issuer", NEW) == ["not recognised"] * 2
    assert "2 accounts will get a new DID" in logins.run("login", "accounts", "--issuer", NEW, "--node", "south").stderr

    assert outlooks(logins, "map", "--same", "account", "--issuer", NEW) == ["mapped"] * 2
    assert outlooks(logins, "accounts", "--person-claim", "oid") == ["not recognised"] * 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_a_table_from_the_directory_maps_those_who_have_logged_in(logins, encoding):
    table = logins.folder / "accounts.csv"
    table.write_text("Name;Old;New\r\nAna Müller;ana@SOUTH.example;7F3A\r\nOle;ole@south.example;8b2c\r\n", encoding)

    done = logins.ask("login", "map", str(table), "--encoding", "cp1252", "--person-claim", "oid", "--node", "south")

    mapped = [each["mapped_to"] and each["mapped_to"]["subject"] for each in done["accounts"]]
    assert (done["mapped"], mapped) == (1, ["oid=7F3A", None])


@pytest.mark.parametrize(
    ("table", "said"),
    [
        ("old,new\nAna@south.example,\n", "line 2: each row needs"),
        ("old,new\nAna@south.example,a\nana@south.example,b\n", "another new account"),
        ("old,new\nnobody,a\n", "names no account that changes"),
        ("from,to\na,b\n", "old and new"),
    ],
)
def test_a_faulty_table_maps_nobody(logins, table, said):
    (logins.folder / "accounts.csv").write_text(table)

    refused = logins.refusal(
        "login", "map", f"{logins.folder}/accounts.csv", "--issuer", NEW, "--node", "south", exit_code=2
    )

    assert said in str(refused)
    assert outlooks(logins, "accounts", "--issuer", NEW) == ["not recognised"] * 2


@pytest.mark.parametrize(("logins", "after_mapping"), [(8, ""), (7, "vote for that first")], indirect=["logins"])
def test_doctor_warns_of_an_edited_issuer_before_the_restart(logins, after_mapping):
    home = Home(logins.folder / "south")

    def warnings():
        return " ".join(each.detail for each in diagnose_purpose(session_for_home(home)) if each.subject == "logins")

    assert warnings() == ""
    home.config_file.write_text(home.config_file.read_text().replace(OLD, NEW))
    assert "2 accounts will get a new DID" in warnings()

    outlooks(logins, "map", "--same", "account")

    assert warnings().endswith(after_mapping) if after_mapping else warnings() == ""


def test_setup_asks_in_a_terminal_before_it_changes_the_issuer_of_unmapped_accounts(logins, monkeypatch, capsys):
    setup = SetupWizard(Home(logins.folder / "south"), None, {})
    old = setup.config.gateway
    new = replace(old, issuer=NEW)
    monkeypatch.setattr(steps, "should_confirm", lambda yes: not yes)
    monkeypatch.setattr(steps, "confirm", lambda _question: False)

    with pytest.raises(CareTraceError, match="the login stays as it is"):
        steps._confirm_new_accounts(setup, old, new)
    assert "2 accounts will get a new DID" in " ".join(capsys.readouterr().err.split())

    outlooks(logins, "map", "--same", "account", "--issuer", NEW)
    steps._confirm_new_accounts(setup, old, new)
    assert capsys.readouterr().err == ""


def test_a_practitioners_trail_shows_a_link_as_neither_an_enrolment_nor_a_revocation(staff):
    staff.run("practitioner", "revoke", "eric")
    staff.enrol("eric-2", "--same-as", "eric")

    def actions(who):
        entries = staff.network.ask("audit", "practitioner", who, "--node", "south")["entries"]
        return [each["action"] for each in entries]

    assert actions("eric") == ["enrol-practitioner", "revoke-practitioner", "set-former-dids"]
    assert actions("eric-2") == ["enrol-practitioner", "set-former-dids"]


def test_a_grant_names_the_block_that_keeps_its_recipient_out_also_under_another_key(staff):
    staff.enrol("eric-2", "--same-as", "eric")
    staff.enrol("carl")
    staff.enrol("wes", node="west")
    staff.enrol("wilma", node="west")
    staff.run("consent", "exclude", "--patient", "pia", "--to", "west", "--except", "wilma")
    staff.run("consent", "exclude", "--patient", "pia", "--category", "genetics")

    def is_warned(to):
        said = staff.run("consent", "grant", "--patient", "pia", "--to", to, "--purpose", "TREAT")
        return "caretrace consent end-exclusion x-" in said

    warned = [to for to in ("eric", "eric-2", "carl", "south", "wes", "wilma", "west") if is_warned(to)]

    assert warned == ["eric", "eric-2", "wes", "west"]


@pytest.mark.parametrize(("ended", "left"), [("eric", "at-west"), ("at-west", "eric")])
def test_the_end_of_a_block_names_the_block_of_the_same_persons_other_key(staff, ended, left):
    staff.enrol("at-west", "--same-as", "eric", node="west")
    staff.enrol("carl")
    about = ("--patient", "pia", "--node", "north")
    (first, *_) = staff.network.ask("consent", "list", *about)["consents"]
    blocks = {"eric": first["consent"]}
    for who in ("at-west", "carl"):
        blocks[who] = staff.network.ask("consent", "exclude", "--to", who, *about)["exclusion"]

    result = staff.network.ask("consent", "end-exclusion", blocks[ended], *about)

    assert [each["exclusion"] for each in result["still_excluded"]] == [blocks[left]]


def test_a_physician_who_moves_keeps_the_name_which_the_old_hospital_can_only_remove(staff):
    assert not staff.reads("eric")

    def names():
        trail = staff.network.ask("audit", "patient", "pia", "--node", "south")["entries"]
        person = staff.network.ask("practitioner", "show", "eric", "--node", "south")
        return [entry["actor_name"] for entry in trail if entry["actor"] == person["did"]], person["name"]

    staff.run("practitioner", "enrol", "eric", "--role", "physician", node="west")
    assert names() == (["Dr. Eric Ex"], "Dr. Eric Ex")

    assert "identity.other_member" in staff.run("staff", "name", "eric", "Somebody Else", exit_code=4)
    staff.run("staff", "name", "eric", "")
    assert names() == ([None], None)
