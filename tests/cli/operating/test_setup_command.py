"""``caretrace setup`` tests each answer before it saves it, and changes nothing else."""

import re
import shlex
import ssl
import tomllib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, load_pem_private_key, pkcs12

from caretrace.keys.server_certificate import ServerCertificate
from cli.command import CommandResult
from cli.commands.setup import setup as setup_command
from cli.commands.setup import steps as setup_parts
from cli.commands.setup.wizard import SetupWizard
from cli.diagnostics.purpose import check_feed_encryption
from cli.gateway_command import GENERATED_MARK
from cli.service import home_and_service
from cli.settings_file import with_settings
from node.hospital.backup.acceptance import is_folder_accepted
from node.hospital.backup.encryption import create_backup_key
from node.hospital.backup.sets import BackupFolder, write_backup_status
from node.hospital.sso.openid_client import OpenIdClient
from node.hospital.sso.tokens import TokenError
from node.settings.home import Home, load_config, load_mllp_certificate
from testnet.openid_provider import PAGES_CLIENT, OpenIdProvider
from tests.support.mock_ehr import SYSTEM, entry, mock_ehr, patient
from tests.support.mock_systemd import install_systemd
from tests.support.patience import PATIENCE_S
from tests.support.program import Done, caretrace
from tests.support.tls_proxy import issue_chain, make_certificate

HOST = "fhir.north.example"
TAKEN_PORT = 8443
SETTINGS = '# Ask Kim first.\nname = "north"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\n'


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine without systemd, with a home and a certificate."""
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(setup_parts, "is_port_open", lambda _host, port: port == TAKEN_PORT)
    monkeypatch.setattr("cli.local_gateway.is_port_open", lambda *_: False)
    (tmp_path / "north/keys").mkdir(parents=True)
    (tmp_path / "north/config.toml").write_text(SETTINGS)
    make_certificate(tmp_path, HOST)
    return tmp_path


@pytest.fixture
def provider(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[OpenIdProvider]:
    monkeypatch.setattr(
        setup_parts,
        "prompt_browser_login",
        lambda url: httpx.get(f"{url}&login_hint=ito", trust_env=False, timeout=PATIENCE_S).headers["location"],
    )
    assert setup(folder, f"address --url {HOST} --certificate none").returncode == 0
    with OpenIdProvider() as running:
        yield running


def setup(folder: Path, options: str) -> Done:
    return caretrace("setup", *shlex.split(options), "--home", "north", folder=folder)


def saved(folder: Path) -> dict[str, Any]:
    return tomllib.loads((folder / "north/config.toml").read_text())


def test_a_pfx_becomes_the_gateways_certificate_and_comments_stay(folder: Path) -> None:
    key = load_pem_private_key((folder / "front.key").read_bytes(), None)
    certificate = x509.load_pem_x509_certificate((folder / "front.pem").read_bytes())
    protected = pkcs12.serialize_key_and_certificates(None, key, certificate, None, BestAvailableEncryption(b"open"))
    (folder / "gateway.PFX").write_bytes(protected)
    typed = f"address --url https://{HOST.upper()}:443/ --certificate gateway.PFX --key-password-file password"

    (folder / "password").write_text("shut\n")
    assert "its password is wrong" in setup(folder, typed).stderr
    (folder / "password").write_text("open\n")
    done = setup(folder, typed)

    assert (done.returncode, saved(folder)["gateway"]) == (0, {"url": f"https://{HOST}"}), done.stderr
    assert (folder / "north/config.toml").read_text().startswith(SETTINGS)
    assert 'listen = "0.0.0.0:443"' in (folder / "north.gateway/gateway.toml").read_text()
    assert ServerCertificate(folder / "north.gateway/gateway-tls.pem").ends_s()


def test_a_certificate_for_another_host_is_not_saved(folder: Path) -> None:
    done = setup(folder, "address --url https://other.example --certificate front.pem --key front.key")

    assert (done.returncode, "not valid for 'other.example'" in done.stderr) == (8, True)
    assert (folder / "north/config.toml").read_text() == SETTINGS
    assert not (folder / "north.gateway").exists()


def test_a_port_of_another_program_is_not_saved(folder: Path) -> None:
    done = setup(folder, f"address --url {HOST}:{TAKEN_PORT} --certificate front.pem --key front.key")

    assert (done.returncode, "another program listens" in done.stderr, "gateway" in saved(folder)) == (2, True, False)


def test_a_script_is_told_which_option_answers_a_question(folder: Path) -> None:
    done = setup(folder, "")

    assert (done.returncode, "give --url" in done.stderr) == (2, True)


def test_one_login_shows_the_roles_and_how_long_tokens_last(folder: Path, provider: OpenIdProvider) -> None:
    provider.lifetime_s = 3600
    typed = f"login --issuer {provider.issuer} --client-id {PAGES_CLIENT} --desk Empfang --physician"

    wrong = setup(folder, f"{typed} Doctor")
    assert (wrong.returncode, "only Arzt" in wrong.stderr, "issuer" in saved(folder)["gateway"]) == (2, True, False)
    done = setup(folder, f"{typed} Arzt")

    gateway = saved(folder)["gateway"]
    assert done.returncode == 0, done.stderr
    assert (gateway["roles"], gateway["offices"]) == ({"Arzt": "physician"}, {"Empfang": "desk"})
    assert gateway["token_minutes"] == 60
    assert (setup(folder, "login").returncode, saved(folder)["gateway"]) == (0, gateway)


def test_people_are_named_singly_until_the_provider_states_groups(folder: Path, provider: OpenIdProvider) -> None:
    provider.access_claims = None
    provider.id_claims = {"caretrace_role": None}
    provider.answers["/userinfo"] = {"sub": "staff-ito"}
    typed = f"login --issuer {provider.issuer}/ --client-id {PAGES_CLIENT} --physician"

    assert "kai means physician already" in setup(folder, f"{typed} staff-ito,kai --nurse kai").stderr
    assert setup(folder, f"{typed} 'staff-ito; ben' --nurse kai").returncode == 0
    assert saved(folder)["gateway"]["roles"] == {"staff-ito": "physician", "ben": "physician", "kai": "nurse"}
    provider.answers["/userinfo"]["groups"] = ["Arzt"]
    assert setup(folder, f"{typed} Arzt").returncode == 0
    assert (saved(folder)["gateway"]["role_claim"], saved(folder)["gateway"]["roles"]) == (
        "groups",
        {"Arzt": "physician"},
    )


def test_a_secret_that_the_provider_accepts_only_in_the_body_is_sent_there(
    folder: Path, provider: OpenIdProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    redeem = OpenIdClient.redeem

    async def refuse_the_header(client: OpenIdClient, *rest: Any) -> Any:
        if client.pages.client_auth != "client_secret_post":
            raise TokenError("login.refused", "invalid_client")
        return await redeem(client, *rest)

    monkeypatch.setattr(OpenIdClient, "redeem", refuse_the_header)
    (folder / "secret").write_text("a+b/c=\n")

    done = setup(
        folder, f"login --issuer {provider.issuer} --client-id {PAGES_CLIENT} --physician Arzt --client-secret secret"
    )

    assert (done.returncode, saved(folder)["gateway"].get("client_auth")) == (0, "client_secret_post"), done.stderr
    assert "a+b/c=" not in done.stderr + (folder / "north/config.toml").read_text()


def test_a_hospital_without_fhir_stores_all_message_types_unless_it_names_some(folder: Path) -> None:
    done = setup(folder, f"hl7 --mllp 127.0.0.1:2575 --number-system {SYSTEM} --mllp-authority NORTH")

    assert (done.returncode, saved(folder)["source"]["mllp_store"]) == (0, ["ORU", "ADT", "MDM", "VXU", "RDE"]), (
        done.stderr
    )


def test_an_encrypted_feed_stays_encrypted_until_its_certificate_is_removed(folder: Path) -> None:
    feed = f"hl7 --unattended --mllp 127.0.0.1:2575 --number-system {SYSTEM}"
    certificate = "--mllp-certificate front.pem --mllp-key front.key"
    assert "--mllp-clients" in setup(folder, f"{feed} {certificate}").stderr
    assert "--mllp-certificate" in setup(folder, f"{feed} --mllp-clients front.pem").stderr

    for options, address in (
        (f"{certificate} --mllp-clients front.pem", "tls://127.0.0.1:2575"),
        ("", "tls://127.0.0.1:2575"),
        ("--mllp-certificate none", "127.0.0.1:2575"),
    ):
        done = setup(folder, f"{feed} {options}")
        assert (done.returncode, saved(folder)["source"]["mllp"]) == (0, address), done.stderr


ON_THE_NETWORK = f"hl7 --unattended --mllp 10.0.0.5:2575 --mllp-senders 10.0.0.7 --number-system {SYSTEM}"
"""Only saved: no node runs in these tests."""


def feed_findings(folder: Path) -> list[str]:
    return [each.state for each in check_feed_encryption(load_config(Home(folder / "north"), {}))]


def test_a_plain_feed_on_the_network_is_refused_until_the_operator_accepts_it(folder: Path) -> None:
    refused = setup(folder, ON_THE_NETWORK)
    assert (refused.returncode, "source" in saved(folder)) == (2, False)
    assert "--mllp-plain" in refused.stderr

    assert setup(folder, f"{ON_THE_NETWORK} --mllp-plain").returncode == 0
    assert (saved(folder)["source"]["mllp"], feed_findings(folder)) == ("10.0.0.5:2575", ["doubtful"])


def test_an_existing_plain_feed_can_still_be_set_up_and_is_a_fault(folder: Path) -> None:
    setup(folder, f"{ON_THE_NETWORK} --mllp-plain")
    file = folder / "north/config.toml"
    file.write_text(file.read_text().replace("mllp_plain = true", ""))

    assert setup(folder, f"{ON_THE_NETWORK} --time-zone UTC").returncode == 0
    assert feed_findings(folder) == ["bad"]


def test_setup_makes_certificates_with_which_engine_and_node_trust_each_other(folder: Path) -> None:
    done = setup(folder, f"{ON_THE_NETWORK} --mllp-certificate auto")
    assert (done.returncode, feed_findings(folder)) == (0, []), done.stderr
    home = Home(folder / "north")
    engine = ssl.create_default_context(cafile=folder / "north-feed.pem")
    engine.verify_flags |= ssl.VERIFY_X509_STRICT
    engine.load_cert_chain(folder / "north-engine.pem")
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = engine.wrap_bio(down, up, server_hostname="10.0.0.5")
    node = load_mllp_certificate(home, load_config(home, {})).context().wrap_bio(up, down, server_side=True)
    for side in (client, node) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert node.getpeercert()["subject"] == ((("commonName", "north engine"),),)
    assert "PRIVATE KEY" not in (folder / "north/keys/mllp-clients.pem").read_text()

    (folder / "north-engine.pem").unlink()
    before = {file: file.read_bytes() for file in folder.rglob("*.pem")}
    assert setup(folder, f"{ON_THE_NETWORK} --mllp-certificate auto").returncode == 0
    assert {file: file.read_bytes() for file in folder.rglob("*.pem")} == before

    assert setup(folder, "hl7 --unattended --mllp-certificate new").returncode == 0
    assert (folder / "north/keys/mllp-clients.pem").read_text() in (folder / "north-engine.pem").read_text()

    assert setup(folder, "hl7 --unattended --mllp-certificate none").returncode == 2
    assert setup(folder, "hl7 --unattended --mllp-plain").returncode == 0
    assert saved(folder)["source"]["mllp"] == "10.0.0.5:2575"


def test_only_a_newly_given_sender_loses_its_chain_and_one_for_servers_is_refused(folder: Path) -> None:
    feed = f"hl7 --unattended --mllp 127.0.0.1:2575 --number-system {SYSTEM}"
    feed += " --mllp-certificate front.pem --mllp-key front.key"
    engine = issue_chain(folder, "engine", "issuing-ca", "root-ca")
    issue_chain(folder, "server", "issuing-ca", purpose=x509.OID_SERVER_AUTH)
    stored = folder / "north/keys/mllp-clients.pem"

    def trusted_after(options):
        assert setup(folder, f"{feed} {options}").returncode == 0
        return [found.subject.rfc4514_string() for found in x509.load_pem_x509_certificates(stored.read_bytes())]

    assert trusted_after("--mllp-clients engine.pem") == ["CN=engine"]
    assert trusted_after("--mllp-clients issuing-ca.pem") == ["CN=issuing-ca", "CN=root-ca"]
    stored.write_bytes(engine.read_bytes())
    assert trusted_after("") == ["CN=engine", "CN=issuing-ca", "CN=root-ca"]
    assert "lacks clientAuth" in setup(folder, f"{feed} --mllp-clients server.pem").stderr


def test_the_feeds_key_is_not_in_the_folder_that_the_gateway_reads(folder: Path) -> None:
    feed = f"hl7 --unattended --mllp 127.0.0.1:2575 --number-system {SYSTEM}"

    done = setup(folder, f"{feed} --mllp-certificate front.pem --mllp-key front.key --mllp-clients front.pem")

    assert saved(folder)["source"]["mllp_certificate"] == "keys/mllp-tls.pem", done.stderr
    assert ServerCertificate(folder / "north/keys/mllp-tls.pem").ends_s()
    assert not [each for each in folder.glob("north.gateway/*") if "PRIVATE KEY" in each.read_text()]


def test_the_feed_needs_only_files_that_backups_have(folder: Path) -> None:
    setup(folder, f"{ON_THE_NETWORK} --mllp-certificate auto")

    feed = saved(folder)["source"]
    assert (feed["mllp_certificate"], feed["mllp_clients"]) == ("keys/mllp-tls.pem", "keys/mllp-clients.pem")


def test_lost_certificates_of_senders_are_named_with_a_remedy_that_works(folder: Path) -> None:
    setup(folder, f"{ON_THE_NETWORK} --mllp-certificate auto")
    stored = folder / "north/keys/mllp-clients.pem"
    trusted = stored.read_bytes()
    stored.unlink()

    assert "--mllp-clients FILE" in setup(folder, "hl7 --unattended --mllp-certificate auto").stderr
    assert setup(folder, "hl7 --unattended --mllp-clients north-engine.pem").returncode == 0
    assert stored.read_bytes() == trusted


def test_the_time_zone_the_senders_categories_and_sensitive_tests_are_saved_if_they_are_known(folder: Path) -> None:
    feed = f"hl7 --mllp 127.0.0.1:2575 --number-system {SYSTEM}"
    refused = setup(folder, f"{feed} --sender-categories RIS=radiology")
    feed += " --sender-encodings 'LAB=utf-8, windows-1250,RIS=windows-1252'"
    done = setup(
        folder, f"{feed} --time-zone Europe/Berlin --sender-categories RIS=Imaging --sensitive-tests 'A 1=hiv; B=PSY'"
    )

    assert "'radiology' is none of laboratory, imaging" in refused.stderr
    assert done.returncode == 0, done.stderr
    source = saved(folder)["source"]
    assert (source["time_zone"], source["sender_categories"]) == ("Europe/Berlin", {"RIS": "imaging"})
    assert source["sensitive_tests"] == {"A 1": "HIV", "B": "PSY"}
    assert source["sender_encodings"] == {"LAB": "utf-8, windows-1250", "RIS": "windows-1252"}


def test_naming_one_form_code_or_sender_keeps_the_others(folder: Path) -> None:
    tables = {
        "consent_forms": ("opt-out", "opt-in"),
        "sensitive_tests": ("HIV", "PSY"),
        "confidentiality_codes": ("PSY", "V"),
        "sender_categories": ("laboratory", "imaging"),
        "sender_encodings": ("windows-1252", "windows-1250"),
    }
    feed = f"hl7 --unattended --mllp 127.0.0.1:2575 --number-system {SYSTEM}"
    options = {f"--{name.replace('_', '-')}": values for name, values in tables.items()}
    setup(folder, feed + "".join(f" {option} AA={old},BB={old}" for option, (old, _) in options.items()))

    done = setup(folder, feed + "".join(f" {option} bb={new},CC={new}" for option, (_, new) in options.items()))

    for name, (old, new) in tables.items():
        assert saved(folder)["source"][name] == {"AA": old, "bb": new, "CC": new}
    assert done.stderr.count("These stay too: AA.") == len(tables), done.stderr


def test_a_form_whose_name_has_a_comma_stays_until_all_are_removed(folder: Path) -> None:
    with (folder / "north/config.toml").open("a") as file:
        file.write('[source.consent_forms]\n"Sharing, regional" = "opt-out"\n')
    feed = f"hl7 --unattended --mllp 127.0.0.1:2575 --number-system {SYSTEM}"

    assert setup(folder, feed).returncode == 0
    assert saved(folder)["source"]["consent_forms"] == {"Sharing, regional": "opt-out"}
    assert setup(folder, f"{feed} --consent-forms none").returncode == 0
    assert not saved(folder)["source"].get("consent_forms")


def test_partners_and_the_national_identifier_are_saved_also_without_keyless_registration(folder: Path) -> None:
    options = "--partners 'South, east' --national-system urn:oid:2.999.9 --national-authority NHS"
    done = setup(folder, f"hl7 --mllp 127.0.0.1:2575 --number-system {SYSTEM} {options}")

    assert done.returncode == 0, done.stderr
    found = saved(folder)
    assert (found["discovery_partners"], found["national_identifier_system"]) == (["south", "east"], "urn:oid:2.999.9")
    assert found["source"]["mllp_national_authority"] == "NHS"


def test_the_ehr_is_saved_only_if_it_has_the_test_patient(folder: Path) -> None:
    with mock_ehr() as ehr:
        ehr.put(patient("p1", "4711", "Weiß", "Otto"), entry("AllergyIntolerance", "a1", "Penicillin", "p1"))
        typed = f"ehr --ehr {ehr.base}/ --number-system {SYSTEM} --test-patient"

        assert (setup(folder, f"{typed} 4712").returncode != 0, "source" in saved(folder)) == (True, False)
        done = setup(folder, f"{typed} 4711")

    assert (done.returncode, saved(folder)["source"]) == (0, {"fhir": ehr.base}), done.stderr
    assert "register_without_key" not in saved(folder)
    assert "keys" in (folder / "caretrace-jwks.json").read_text()


@pytest.mark.parametrize(("further", "partners"), [("", None), ("south\nnone\n", ["south"])])
def test_answers_piped_in_the_order_of_release_0_7_0_still_work(folder: Path, further: str, partners: Any) -> None:
    with mock_ehr() as ehr:
        ehr.put(patient("p1", "4711", "Weiß", "Otto"), entry("AllergyIntolerance", "a1", "Penicillin", "p1"))
        answers = f"{ehr.base}\nother\nnone\n{SYSTEM}\nnone\nyes\n4711\n{further}"
        done = caretrace("setup", "ehr", "--home", "north", folder=folder, piped=answers)

    assert done.returncode == 0, done.stderr
    assert (saved(folder)["register_without_key"], saved(folder).get("discovery_partners")) == (True, partners)


@pytest.mark.parametrize("part", ["ehr --ehr none", "hl7 --mllp none", "--unattended"])
def test_partners_and_the_national_identifier_are_saved_without_an_ehr(folder: Path, part: str) -> None:
    done = setup(folder, f"{part} --partners south --national-system urn:oid:2.999.9")

    assert done.returncode == 0, done.stderr
    found = saved(folder)
    assert (found["discovery_partners"], found["national_identifier_system"]) == (["south"], "urn:oid:2.999.9")


def test_the_days_of_follow_up_change_only_by_a_valid_option(folder: Path) -> None:
    runs = [
        (f"hl7 --mllp 127.0.0.1:2575 --number-system {SYSTEM} --follow-up-days 30", True, 30),
        ("hl7 --unattended", True, 30),
        ("--unattended --follow-up-days 90", False, 30),
        ("--unattended --follow-up-days 0", True, 0),
    ]
    for typed, is_accepted, days in runs:
        done = setup(folder, typed)
        assert (done.returncode == 0, saved(folder)["source"]["follow_up_days"]) == (is_accepted, days), done.stderr


def test_an_option_without_a_use_is_named(folder: Path) -> None:
    assert "no use for it: --vendor" in setup(folder, "ehr --ehr none --vendor epic").stderr


def test_a_folder_that_has_lost_its_backups_is_accepted_only_as_a_new_disk(folder: Path) -> None:
    home = Home(folder / "north")
    backups = BackupFolder(folder / "backups")
    typed = f"backup --unattended --backup-folder backups --backup-to {create_backup_key(folder / 'backup.key', None)}"
    setup(folder, typed)
    write_backup_status(home, 1, "")

    assert "mount its disk" in setup(folder, typed).stderr
    assert not is_folder_accepted(home, backups)
    assert setup(folder, f"{typed} --backup-new-disk yes").returncode == 0
    assert is_folder_accepted(home, backups)


def test_one_unattended_run_sets_up_all_parts_and_a_second_writes_nothing(
    folder: Path, provider: OpenIdProvider
) -> None:
    recipient = create_backup_key(folder / "backup.key", None)
    (folder / "secret").write_text("of the client")
    typed = (
        f"--unattended --certificate front.pem --key front.key --issuer {provider.issuer} --client-id {PAGES_CLIENT} "
        "--client-secret secret --physician Arzt --role-claim groups --token-minutes 60 --mllp 127.0.0.1:2575 "
        f"--number-system {SYSTEM} --sender pacs --sender-ca front.pem --backup-folder backups --backup-key backup.key"
    )

    def versions() -> dict[Path, tuple[int, int]]:
        return {each: (each.stat().st_ino, each.stat().st_mtime_ns) for each in folder.rglob("*")}

    first = setup(folder, typed)
    (folder / "backup.key").unlink()
    before = versions()
    second = setup(folder, typed)

    assert (first.returncode, second.returncode, versions()) == (0, 0, before), first.stderr + second.stderr
    assert "Not saved" not in first.stderr
    assert "/authorize" not in provider.asked
    found = saved(folder)
    assert (found["gateway"]["roles"], found["gateway"]["token_minutes"]) == ({"Arzt": "physician"}, 60)
    assert (found["backup_to"], found["backup_folder"]) == ([recipient], str(folder / "backups"))
    assert (found["source"]["mllp"], found["log_sources"]) == ("127.0.0.1:2575", {"pacs": {"client": "pacs"}})


@pytest.fixture
def drop_ins(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder of the gateway's drop-ins, on a machine whose services are not started."""
    monkeypatch.setenv("PATH", str(install_systemd(folder)))
    monkeypatch.setattr(setup_command, "_apply", lambda *_, **__: CommandResult({}))
    (folder / "north").symlink_to((folder / "north").rename(folder / "var/lib/caretrace"))
    made = folder / "etc/systemd/system/caretrace-gateway.service.d"
    made.mkdir(parents=True)
    assert setup(folder, f"address --url {HOST} --certificate front.pem --key front.key").returncode == 0
    return made


def test_a_services_settings_go_into_its_file_and_no_drop_in_is_written(folder: Path, drop_ins: Path) -> None:
    assert setup(folder, "audit --sender pacs.north.example --sender-ca front.pem").returncode == 0

    found = tomllib.loads((folder / "etc/caretrace/gateway.toml").read_text())
    assert (found["listen"], found["atna"], list(drop_ins.iterdir())) == ("0.0.0.0:443", "0.0.0.0:6514", [])
    assert f"chown root:caretrace-gateway {folder}/etc/caretrace/gateway-tls.pem" in (folder / "typed").read_text()
    assert (folder / "etc/caretrace/gateway-tls.pem").stat().st_mode & 0o777 == 0o640


def wizard_of(folder: Path) -> SetupWizard:
    return SetupWizard(*home_and_service(folder / "north"), {})


def test_a_change_applies_despite_the_operators_command_whose_other_options_stay(folder: Path, drop_ins: Path) -> None:
    command = "nice caretrace gateway --socket /s --data /d --client-secret %d/secret"
    own = f"[Service]\nExecStart=\nExecStart={command} --listen=127.0.0.1:1 --proxy 10.0.0.2\n"
    (drop_ins / "override.conf").write_text(own)

    assert setup(folder, "address --listen 127.0.0.1:2").returncode == 0
    assert wizard_of(folder).gateway.config.proxies == ("10.0.0.2",)
    assert setup(folder, "address --proxy 10.0.0.3").returncode == 0

    gateway = wizard_of(folder).gateway
    assert (gateway.config.listen, gateway.config.proxies) == ("127.0.0.1:2", ("10.0.0.3",))
    assert (gateway.service.setting("ExecStart="), (drop_ins / "override.conf").read_text()) == (command, own)


def test_a_unit_of_0_8_0_gets_the_file_and_port_443(folder: Path, drop_ins: Path) -> None:
    unit = folder / "caretrace-gateway.service"
    older = re.sub("Environment=CARETRACE_GATEWAY_CONFIG.*|CAP_NET_BIND_SERVICE", "", unit.read_text())
    unit.write_text(older.replace("gateway --socket", "gateway --listen 127.0.0.1:8120 --socket"))
    (folder / "etc/caretrace/gateway.toml").unlink()

    assert setup(folder, "address --certificate front.pem --key front.key").returncode == 0

    gateway = wizard_of(folder).gateway
    assert gateway.config.listen == "0.0.0.0:443"
    assert gateway.service.setting("ExecStart=").endswith(f"--config {gateway.file}")
    assert gateway.service.setting("AmbientCapabilities=") == "CAP_NET_BIND_SERVICE"


def test_options_that_setup_of_0_8_0_has_replaced_do_not_come_back(folder: Path, drop_ins: Path) -> None:
    usual = "[Service]\nExecStart=\nExecStart=caretrace gateway --socket /s --data /d"
    (drop_ins / "override.conf").write_text(f"{usual} --key /expired.key\n")
    (drop_ins / "setup.conf").write_text(f"{GENERATED_MARK}{usual} --listen 127.0.0.1:1\nEnvironment=TZ=UTC\n")

    assert setup(folder, "address --listen 127.0.0.1:2").returncode == 0

    gateway = wizard_of(folder).gateway
    assert (gateway.config.listen, gateway.config.key, gateway.config.data) == ("127.0.0.1:2", "", "/d")
    assert gateway.service.environment["TZ"] == "UTC"


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("ExecStart=caretrace gateway --socket /s --data /d --listen=127.0.0.1:1", "zz.conf"),
        ("Environment=CARETRACE_GATEWAY_LISTEN=127.0.0.1:1", "CARETRACE_GATEWAY_LISTEN"),
    ],
)
def test_a_change_that_cannot_take_effect_is_refused(folder: Path, drop_ins: Path, line: str, named: str) -> None:
    (drop_ins / "zz.conf").write_text(f"[Service]\n{line}\n")

    done = setup(folder, "address --listen 127.0.0.1:2")

    assert (done.returncode, named in done.stderr, (drop_ins / "setup.conf").exists()) == (2, True, False)


def test_a_list_of_networks_that_a_later_drop_in_clears_is_named(folder: Path, drop_ins: Path) -> None:
    (drop_ins / "10-own.conf").write_text("[Service]\nIPAddressAllow=10.1.0.0/16\n")
    (drop_ins / "50-IPAddressAllow.conf").write_text("[Service]\nIPAddressAllow=\nIPAddressAllow=0.0.0.0/0\n")

    assert "cancels your list" in setup(folder, "address").stderr


def test_an_answer_is_saved_also_if_a_variable_has_it(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CARETRACE_GATEWAY_URL", f"https://{HOST}")

    wizard_of(folder).save({("gateway", "url"): f"https://{HOST}"})

    assert saved(folder)["gateway"] == {"url": f"https://{HOST}"}


def test_any_part_leaves_a_start_script_for_a_gateway_that_has_an_address(folder: Path) -> None:
    (folder / "north/config.toml").write_text(f'{SETTINGS}[gateway]\nurl = "https://{HOST}"\n')
    file = folder / "north.gateway/gateway.toml"

    assert setup(folder, "ehr --ehr none").returncode == 0

    assert file.with_name("start.sh").read_text().endswith(f"exec caretrace gateway --config {file}\n")
    assert tomllib.loads(file.read_text())["socket"] == str(folder / "north/run/gateway.sock")


def test_the_drop_in_of_0_8_0_survives_a_renewal_and_loses_only_its_command_later(folder: Path, drop_ins: Path) -> None:
    file = folder / "etc/caretrace/gateway.toml"
    file.unlink()
    usual = f"ExecStart=\nExecStart=caretrace gateway --socket {folder}/node.sock --data {folder}"
    own = "IPAddressAllow=10.1.0.0/16\nIPAddressAllow=10.2.0.0/16\nEnvironment=TZ=UTC\n"
    options = f"--listen 127.0.0.1:1 \\\n    --certificate {file.parent}/gateway-tls.pem"
    old = f"{GENERATED_MARK}[Service]\n{usual} {options}\n{own}"
    (drop_ins / "setup.conf").write_text(old)
    (drop_ins / "override.conf").write_text(f"[Service]\n{usual} --proxy 10.1.0.2\n")
    make_certificate(folder, HOST)

    renewed = setup(folder, "address --certificate front.pem --key front.key")
    assert (renewed.returncode, (drop_ins / "setup.conf").read_text()) == (0, old)
    assert "--proxy has no effect" in renewed.stderr
    moved = setup(folder, "address --listen 127.0.0.1:2")

    assert (moved.returncode, (drop_ins / "setup.conf").read_text()) == (0, f"[Service]\n{own}")
    assert "--proxy has no effect" not in moved.stderr
    found = tomllib.loads(file.read_text())
    assert (found["listen"], found["certificate"]) == ("127.0.0.1:2", f"{file.parent}/gateway-tls.pem")


def test_the_start_script_of_0_8_0_hands_its_options_to_the_file(folder: Path) -> None:
    file = folder / "north.gateway/gateway.toml"
    file.parent.mkdir()
    script = file.with_name("start.sh")
    lock = "echo $$ >gateway.pid\n"
    script.write_text(f"{GENERATED_MARK}{lock}exec caretrace gateway \\\n    --proxy 10.0.0.2 --proxy 10.0.0.3\n")

    assert setup(folder, f"address --url {HOST} --certificate none --listen 127.0.0.1:2").returncode == 0

    assert script.read_text() == f"{lock}exec caretrace gateway --config {file}\n"
    assert tomllib.loads(file.read_text())["proxies"] == ["10.0.0.2", "10.0.0.3"]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("a = 1", 'a = 1\n\n[gateway]\nroles = {"Arzt 1" = "physician"}\n'),
        ("[gateway]\nroles = 1  # Kim\nurl = 2\n", '[gateway]\nroles = {"Arzt 1" = "physician"}  # Kim\nurl = 2\n'),
        (
            "[x]\nroles = 1\n[gateway]\nurl = 2\n\n# Kim\n[gateway.roles]\nold = 1\n",
            '[x]\nroles = 1\n[gateway]\nurl = 2\n\n# Kim\nroles = {"Arzt 1" = "physician"}\n',
        ),
    ],
)
def test_a_setting_is_written_into_its_table_however_the_file_is_laid_out(before: str, after: str) -> None:
    assert with_settings(before, {("gateway", "roles"): {"Arzt 1": "physician"}}) == after
