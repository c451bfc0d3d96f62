"""The steps of ``caretrace setup``. Each asks its questions, tests the answers, and only then saves them.

A step is a function ``configure_*``, which returns a sentence about its result. It collects *changes*: new values for
``config.toml``, by the path of their setting. ``preview_config`` returns the settings as they would be, so the step can
try them at the real provider or EHR. ``save`` writes them, and its keyword arguments go to ``gateway.toml``. A step
that fails before that leaves both files as they were.

* Each question for a value names the option that answers it, so a script takes the same steps as a person. The answer
  ``none`` arrives as an empty text.
* The default of a question is the current setting, if there is one. So a step can be repeated to change one value.
* Certificates and secrets are copied to where the services can read them, because these may run as other users.
* A check is (subject, state, detail, remedy). The state "bad" ends the step; any other but "good" is only shown.

In the settings, ``source`` is the EHR. ``roles`` maps the login provider's names to physician or nurse, and ``offices``
maps them to the registration desk or the privacy officer. If the provider states no roles, both tables have user names
instead.

Example: ``caretrace setup ehr`` asks for the FHIR address and the MRN of a test patient, and runs each search for her.
If one fails, the settings are saved only if a person at a terminal agrees.
"""

import json
import os
import re
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.hosts import is_loopback
from caretrace.keys.certificate_check import check_certificate
from caretrace.keys.certificates import CertificateError, read_certificates, read_with_key
from caretrace.keys.private_file import write_private
from caretrace.keys.server_certificate import ServerCertificate
from caretrace.paths import exists, is_file
from cli.account_changes import describe_coming_loss
from cli.commands.login import prompt_browser_login, read_client_secret
from cli.commands.setup.wizard import NONE, Changes, SetupWizard
from cli.commands.source import check_ehr_searches, ensure_ehr_client_keys
from cli.founding.new_member import session_for_home
from cli.passphrases import CliPassphraseSource
from cli.prompts import ask_yes_or_no, confirm, print_status, should_confirm
from cli.settings_file import write_if_changed
from node.hospital.sso.account_schemes import AccountScheme
from node.settings.addresses import is_port_open
from node.settings.config import (
    CONVERTED_MESSAGES,
    OVER_TLS,
    GatewaySettings,
    parse_host_port,
    parse_multiaddr,
    without_default_port,
)
from node.settings.gateway_config import BEHIND_PROXY
from node.settings.home import Home
lazy from caretrace.keys.client_certificates import TrustedClients, format_subjects, is_authority, permits_client_use
lazy from caretrace.keys.self_signed import make_self_signed
lazy from node.hospital.sso.tokens import BY_PERSON
lazy from node.runtime import login_checks

# The preset of a login provider, by a text that its issuer's address contains.
_PROVIDERS = {"//login.microsoftonline.com/": "entra", "/adfs": "adfs", "/realms/": "keycloak"}
_DISCOVERY = "/.well-known/openid-configuration"
_TOKEN_MINUTES_MAX = 120
_KEYS_FILE = Path("caretrace-jwks.json")
_ALL_ADDRESSES = "0.0.0.0"  # noqa: S104 - the gateway serves the hospital's network.
_ATNA_PORT = 6514
_STAFF = {"physician": "physicians", "nurse": "nurses", "desk": "the registration desk", "officer": "privacy officers"}


def _in(table: str, **values: object) -> Changes:
    return {(table, name): value for name, value in values.items()}


def _report(checks: Iterable[Sequence[str]]) -> None:
    """Show the checks that are not good.

    Raises:
        CareTraceError: one is bad.
    """
    found = [each for each in checks if each[1] != "good"]
    first_bad = next((each for each in found if each[1] == "bad"), None)
    for subject, state, detail, remedy in (each for each in found if each is not first_bad):
        print_status(f"{'✗' if state == 'bad' else '!'} {subject}: {detail}\n  try: {remedy}")
    if first_bad:
        subject, _, detail, remedy = first_bad
        raise CareTraceError("setup.failed", f"{subject}: {detail}", exit_code=Exit.UNHEALTHY, hint=remedy)


def _require_address(setup: SetupWizard) -> None:
    if not setup.config.gateway.url:
        raise CareTraceError("setup.no_address", "the gateway has no address yet", hint="caretrace setup address")


def _require_free(option: str, listen: str, current: str) -> None:
    """Refuse a new port on which another program answers. It would later pass for the gateway."""
    place = parse_host_port(listen)
    own = parse_host_port(current)
    if place is None:
        raise usage_error(f"{option} {listen} is not of the form HOST:PORT")
    if not (own and own[1] == place[1]) and is_port_open(*place):
        raise usage_error(f"another program listens on port {place[1]}", f"stop it, or give {option} HOST:PORT")


# --- The address and its certificate ----------------------------------------------------------------------------------


def configure_gateway_address(setup: SetupWizard) -> str:
    """Set where staff reach the gateway, and the certificate that it shows them."""
    gateway = setup.gateway
    typed = setup.ask(
        "Address for staff, such as https://fhir.north.example", "--url", setup.config.gateway.url or None
    )
    url = without_default_port((typed if "://" in typed else f"https://{typed}").lower().rstrip("/"))
    changes = _in("gateway", url=url) | (_in("gateway", socket=gateway.config.socket) if gateway.service else {})
    setup.preview_config(changes)
    parts = urlsplit(url)
    had_certificate = bool(gateway.config.certificate)
    question = f"Its certificate, as PEM or PFX ({NONE} if a proxy on this machine serves TLS)"
    usual = gateway.config.certificate or (NONE if setup.config.gateway.url else None)
    file = setup.ask(question, "--certificate", usual) if parts.scheme == "https" else ""
    pem, found = _certificate(setup, file, parts.hostname, "--key", gateway.config.key) if file else (b"", "")
    try:
        own_port = f"{_ALL_ADDRESSES if file else '127.0.0.1'}:{parts.port or (443 if file else 80)}"
    except ValueError:
        raise usage_error(f"{url} has no valid port") from None
    is_same = url == setup.config.gateway.url and had_certificate == bool(file)
    listen = own_port if file or parts.scheme == "http" else BEHIND_PROXY
    # The option wins. Without it, an unchanged gateway keeps its address, and any other gets the default above.
    listen = setup.option("--listen") or (is_same and gateway.is_set_up and gateway.config.listen) or listen
    # The default address is not the gateway's own before it is set up.
    _require_free("--listen", listen, gateway.config.listen if gateway.is_set_up else "")
    proxies = gateway.config.proxies
    if setup.is_given("--proxy"):
        proxies = (*setup.ask("Addresses of the load balancers", "--proxy").replace(",", " ").split(),)
    certificate = gateway.store_file("gateway-tls.pem", pem, is_secret=True) if file else ""
    setup.save(changes, listen=listen, certificate=certificate, key="", proxies=proxies)
    return f"Staff reach the gateway at {url}. It listens on {listen}{found}."


def _certificate(setup: SetupWizard, name: str, host: str | None, key_option: str, key: str) -> tuple[bytes, str]:
    """Return a certificate with its chain and key as PEM, and what was found about it."""
    file = Path(name).expanduser()
    pem = read_with_key(
        file,
        lambda: Path(setup.ask("File with its private key", key_option, key or None)).expanduser(),
        lambda: _password(setup, file, f"{key_option}-password-file"),
    )
    with TemporaryDirectory() as folder:
        write_private(trial := Path(folder, "trial.pem"), pem, replace=False, is_durable=False)
        try:
            state, detail, remedy = check_certificate(ServerCertificate(trial), host)
        except CertificateError:
            raise CertificateError(f"the private key does not belong to the first certificate in {file}") from None
    _report([("certificate", state, detail.replace(str(trial), str(file)), remedy)])
    return pem, detail.replace(str(trial), ", with a certificate that") if state == "good" else ""


def _password(setup: SetupWizard, file: Path, option: str) -> bytes:
    def read(given: Path) -> str:
        return os.fsdecode(CliPassphraseSource(given).of(str(file)))

    return os.fsencode(setup.ask_secret(f"Password for the key of {file.name}", option, read))


# --- Logins -----------------------------------------------------------------------------------------------------------


def configure_sso(setup: SetupWizard) -> str:
    """Connect the OpenID provider, with one real login unless the run is unattended."""
    _require_address(setup)
    old = setup.config.gateway
    changes = _provider(setup, login_checks.check_issuer)
    print_status(f"The provider needs a client with the redirect address {old.url}/login/back")
    changes |= _in("gateway", client_id=setup.ask("Client id", "--client-id", old.client_id or None))
    stored = Path(setup.gateway.config.client_secret)
    kept = read_client_secret(stored if is_file(stored) else None)
    secret = setup.ask_secret("Client secret", "--client-secret", read_client_secret, kept)
    changes |= _token_options(setup)
    if setup.is_unattended:
        is_by_person = setup.preview_config(changes).gateway.role_claim == BY_PERSON
        changes |= _ask_for_roles(setup, setup.option("--role-claim") or "", (), is_by_person=is_by_person)
        uses_secret = bool(secret and old.id_token_secret) and changes["gateway", "issuer"] == old.issuer
    else:
        uses_secret = _try_login(setup, changes, secret)
    _confirm_new_accounts(setup, old, setup.preview_config(changes).gateway)
    keep = partial(setup.gateway.store_file, content=f"{secret}\n".encode(), is_secret=True)
    if uses_secret:
        print_status(
            "The provider signs with the client's secret, so the node gets a copy. A signing key there is safer."
        )
        changes |= _in("gateway", id_token_secret=keep("id-token-secret", reader=setup.service))
    changes |= _in("gateway", ca=setup.keep_authority("login-ca.pem", str(changes["gateway", "ca"])))
    secret_file = keep("client-secret") if secret else ""
    setup.save(changes, client_secret=secret_file)
    if setup.is_unattended:
        option = f" --client-secret {secret_file}" if secret else ""
        print_status(f"! No login was tried. Let a physician try one: caretrace login test{option}")
    return f"Staff log in at {setup.config.gateway.issuer}"


def _confirm_new_accounts(setup: SetupWizard, old: GatewaySettings, new: GatewaySettings) -> None:
    """Before everybody gets a new DID, say whose blocks that lifts. A terminal can stop here, and map the accounts."""
    scheme = AccountScheme.of(new)
    if not old.issuer or AccountScheme.of(old) == scheme:
        return
    try:
        loss = describe_coming_loss(session_for_home(setup.home), new)
    except CareTraceError as error:
        loss = f"patients' blocks may miss the new accounts; the node cannot tell whose ({error.code})"
    if not loss:
        return
    command = shlex.join(
        ["caretrace", "login", "accounts", "--issuer", scheme.issuer, "--person-claim", scheme.person_claim]
    )
    print_status(f"! {loss[0].upper()}{loss[1:]}. See who: {command}")
    if should_confirm(yes=setup.is_unattended) and not confirm("Change the login all the same?"):
        raise usage_error(
            "not confirmed; the login stays as it is", "map the accounts first: caretrace login map --help"
        )


def _token_options(setup: SetupWizard) -> Changes:
    """Return what options say about the provider's tokens. A trial login finds it by itself."""
    changes: Changes = {}
    if claim := setup.option("--role-claim"):
        changes |= _in("gateway", role_claim=claim)
    if minutes := setup.option("--token-minutes"):
        changes |= _in("gateway", token_minutes=int(minutes) if minutes.isdecimal() else minutes)
    return changes


def _try_login(setup: SetupWizard, changes: Changes, secret: str) -> bool:
    """Add what a login shows to ``changes``. Return whether the provider signs with the client's secret."""
    old = setup.config.gateway
    uses_secret = False

    def complete(sample: Any) -> GatewaySettings:
        nonlocal uses_secret
        uses_secret = sample.uses_secret
        changes.update(_from_login(setup, sample))
        return setup.preview_config(changes).gateway

    print_status("Log in once, as a physician.")
    if not setup.is_interactive:
        print_status("A script can skip this with --unattended.")
    report = login_checks.check_browser_login(
        setup.home, setup.preview_config(changes).gateway, secret, prompt_browser_login, complete
    )
    if secret and report.is_client_refused:
        other = "client_secret_basic" if old.client_auth == "client_secret_post" else "client_secret_post"
        print_status(f"The provider has refused the client. Log in once more, to try {other}.")
        changes |= _in("gateway", client_auth=other)
        report = login_checks.check_browser_login(
            setup.home, setup.preview_config(changes).gateway, secret, prompt_browser_login, complete
        )
    _report(report.checks)
    return uses_secret


def _provider(setup: SetupWizard, check_issuer: Callable[[Home, GatewaySettings], Sequence[str]]) -> Changes:
    """Ask where the provider is, and check that it answers."""
    old = setup.config.gateway
    typed = setup.ask("Address (issuer) of the login provider", "--issuer", old.issuer or None).removesuffix(_DISCOVERY)
    ca = setup.ask_authority("the provider", "--issuer-ca", old.ca)
    changes = _in("gateway", issuer=typed if "://" in typed else f"https://{typed}", ca=ca, id_token_secret="")
    _report([found := check_issuer(setup.home, setup.preview_config(changes | _in("gateway", preset="")).gateway)])
    _, _, issuer, _ = found
    if old.issuer and issuer != old.issuer:
        print_status(
            "! With another provider, each person gets a new key. Consents that name them stay with the old one."
        )
    preset = next((name for part, name in _PROVIDERS.items() if part in issuer), "")
    changes |= _in("gateway", issuer=issuer, preset=old.preset if issuer == old.issuer else preset)
    return changes | ({} if old.issuer else _in("gateway", names=True))


def _from_login(setup: SetupWizard, sample: Any) -> Changes:
    """Return the settings that a login shows to be necessary, and ask what its roles mean."""
    changes = _in("gateway", role_claim=sample.role_claim) if sample.role_claim else {}
    if 0 < sample.token_minutes <= _TOKEN_MINUTES_MAX:
        print_status(f"The provider's tokens last {sample.token_minutes} minutes.")
        changes |= _in("gateway", token_minutes=sample.token_minutes)
    if not sample.roles:
        return changes
    if sample.is_by_person:
        print_status(
            "The provider states no roles. Let it send the claim groups, and begin again. Or name each person here."
        )
    print_status(f"Your {'user name' if sample.is_by_person else 'roles'}: {', '.join(sample.roles)}")
    return changes | _ask_for_roles(setup, sample.role_claim, sample.roles, is_by_person=sample.is_by_person)


def _ask_for_roles(setup: SetupWizard, claim: str, of_login: Sequence[str], *, is_by_person: bool) -> Changes:
    """Ask what the provider's roles mean. ``of_login`` are those of the trial login, if there was one."""
    old = setup.config.gateway
    # Names from another claim mean nothing here: a user could be called like a group.
    roles, offices = (old.roles, old.offices) if claim in ("", old.role_claim) else ({}, {})
    assign = partial(_assign_people if is_by_person else _assign_role, setup)
    roles = assign(roles, "physician", None)
    if of_login and not any(roles.get(each) == "physician" for each in of_login):
        raise usage_error(f"your login has no role that means physician, only {', '.join(of_login)}")
    roles = assign(roles, "nurse", NONE)
    offices = assign(assign(offices, "desk", NONE), "officer", NONE)
    # A person gets the first of their roles in this table, and a physician may be in the nurses' group too.
    roles = old.roles if roles == old.roles else dict(sorted(roles.items(), key=lambda each: each[1] != "physician"))
    return _in("gateway", roles=roles, offices=offices)


def _assign_role(setup: SetupWizard, old: Mapping[str, str], meaning: str, default: str | None) -> dict[str, str]:
    """Ask for the provider's name of a role. It replaces the name that was offered; further ones stay."""
    offered = next((name for name, each in old.items() if each == meaning), None)
    name = setup.ask(f"Role of {_STAFF[meaning]}", f"--{meaning}", offered or default)
    kept = {each: value for each, value in old.items() if each != offered or old.get(name) == meaning}
    return _with_names(kept, [name] if name else [], meaning)


def _assign_people(setup: SetupWizard, old: Mapping[str, str], meaning: str, default: str | None) -> dict[str, str]:
    """Ask for all people who have a role."""
    offered = ", ".join(name for name, each in old.items() if each == meaning)
    names = setup.ask(f"User names of {_STAFF[meaning]}", f"--{meaning}", offered or default)
    kept = {name: each for name, each in old.items() if each != meaning}
    return _with_names(kept, re.findall(r"[^\s,;]+", names), meaning)


def _with_names(table: dict[str, str], names: Sequence[str], meaning: str) -> dict[str, str]:
    if taken := next((name for name in names if table.get(name, meaning) != meaning), None):
        raise usage_error(
            f"{taken} means {table[taken]} already, and cannot also mean {meaning}", "remove it there first"
        )
    return table | dict.fromkeys(names, meaning)


# --- The EHR ----------------------------------------------------------------------------------------------------------


def configure_ehr(setup: SetupWizard) -> str:
    """Connect the EHR, and search it for a test patient."""
    old = setup.config.source
    fhir = setup.ask("FHIR address of the EHR", "--ehr", old.fhir or NONE).rstrip("/")
    if not fhir:
        setup.save(_in("source", fhir=""))
        print_status("An EHR without FHIR can send its results and letters as HL7 v2: caretrace setup hl7")
        return "The node reads no EHR."
    vendor = setup.ask(
        "Its vendor: epic, oracle-health, athenahealth, medplum or other", "--vendor", old.preset or "other"
    )
    changes = _in("source", fhir=fhir, preset="" if vendor.lower() == "other" else vendor.lower())
    if vendor.lower() == "athenahealth":
        changes |= _in("source", practice=setup.ask("Number of your practice", "--practice", old.practice or None))
    ca = setup.ask_authority("the EHR", "--ehr-ca", old.ca)
    changes["patient_number_system",] = _ask_for_mrn_system(setup)
    setup.preview_config(changes)
    write_if_changed(_KEYS_FILE, json.dumps(ensure_ehr_client_keys(setup.home)[0], indent=2).encode() + b"\n")
    print_status(f"Register a client with the public keys in {_KEYS_FILE} at the EHR.")
    changes |= _in("source", ca=ca, client_id=setup.ask("Its client id", "--ehr-client-id", old.client_id or NONE))
    changes |= _ask_about_registration(setup)
    test_patient = setup.ask("MRN of a test patient", "--test-patient")
    changes |= _ask_about_discovery(setup, changes)
    tested = check_ehr_searches(setup.home, setup.preview_config(changes), test_patient)
    print_status("\n".join(filter(None, (click.unstyle(tested.text), tested.note))))
    if tested.exit_code and not (
        setup.is_interactive and ask_yes_or_no("Save this anyway? Readers are told of the gaps", "")
    ):
        raise CareTraceError("setup.failed", "some searches of the EHR fail", exit_code=Exit.UNHEALTHY)
    setup.save(changes | _in("source", ca=setup.keep_authority("ehr-ca.pem", ca)))
    return f"The node reads the EHR at {fhir}."


def configure_hl7(setup: SetupWizard) -> str:
    """Let the node receive HL7 v2 by MLLP, and choose the messages that become records."""
    old = setup.config.source
    address = setup.ask(
        "Where the node receives HL7 v2, as HOST:PORT", "--mllp", None if old.mllp == "off" else old.mllp
    )
    if address in ("", "off"):
        setup.save(_in("source", mllp="off"))
        return "The node receives no HL7 v2."
    print_status("A sender can write to any chart. Let only your integration engine send.")
    senders = setup.ask("Its IP addresses", "--mllp-senders", ",".join(old.mllp_senders) or NONE)
    system = _ask_for_mrn_system(setup)
    authority = setup.ask(
        "Their assigning authority in PID-3, such as NORTH", "--mllp-authority", old.mllp_authority or NONE
    )
    # By default no message becomes a record if the EHR is read by FHIR, or if a script changes a running feed.
    keeps_none = old.fhir or (setup.is_unattended and old.mllp != "off")
    usual = ",".join(old.mllp_store or (() if keeps_none else CONVERTED_MESSAGES)) or NONE
    stored = (*setup.ask("Message types that become records", "--mllp-store", usual).upper().replace(",", " ").split(),)
    changes = _in(
        "source",
        mllp_senders=(*senders.replace(",", " ").split(),),
        mllp_authority=authority,
        mllp_store=stored,
        # The sender of a running feed may rely on what its acknowledgements mean.
        mllp_ack="received" if old.mllp == "off" else old.mllp_ack,
    )
    changes["patient_number_system",] = system
    changes |= _ask_about_registration(setup)
    changes |= _ask_about_discovery(setup, changes)
    if setup.preview_config(changes).national_identifier_system or setup.is_given("--national-authority"):
        question = "Assigning authority of the national identifier in PID-3, such as NHS"
        national = setup.ask(question, "--national-authority", old.mllp_national_authority or NONE)
        changes |= _in("source", mllp_national_authority=national)
    changes |= _ask_about_conversion(setup, has_results=bool(stored)) | _ask_about_privacy(setup)
    setup.save(changes | _ask_about_encryption(setup, address))
    return f"The node receives HL7 v2 at {setup.config.source.mllp}, and stores {', '.join(stored) or 'no'} messages."


def _ask_about_encryption(setup: SetupWizard, address: str) -> Changes:
    """Return the feed's address and certificates. An encrypted feed stays so, unless the operator says otherwise."""
    old = setup.config.source
    certificate, key, clients = (
        each and str(setup.home.resolve(each)) for each in (old.mllp_certificate, old.mllp_key, old.mllp_clients)
    )
    place = address.removeprefix(OVER_TLS)
    wants_tls = place != address or setup.is_given("--mllp-clients")
    question = f"Certificate that encrypts the feed, as PEM or PFX (auto to make one, {NONE} for plain MLLP)"
    usual = NONE if setup.is_given("--mllp-plain") else certificate or (None if wants_tls else NONE)
    file = setup.ask(question, "--mllp-certificate", usual)
    if not file:
        return _accept_plain_feed(setup, place)
    file = (certificate or "new") if file == "auto" else file
    if file == "new":
        pem, clients = _make_feed_certificates(setup, place)
    else:
        pem, _ = _certificate(setup, file, None, "--mllp-key", key)
    stored_clients = "" if setup.is_given("--mllp-clients") or file == "new" else clients
    clients = setup.ask("File with the senders' certificates, or that of their CA", "--mllp-clients", clients or None)
    if not clients:
        raise usage_error("an encrypted feed requires the senders' certificates")
    if clients != stored_clients:
        trusted = _read_trusted_senders(Path(clients).expanduser())
    elif exists(Path(clients)):
        # Senders may depend on each authority of this file. The node warns of a doubtful one.
        trusted = read_certificates(Path(clients)).encode()
    else:
        hint = "give them again with --mllp-clients FILE, or replace all certificates with --mllp-certificate new"
        raise usage_error(f"{clients}, with the senders' certificates, is missing", hint)
    return _in(
        "source",
        mllp=OVER_TLS + place,
        mllp_clients=setup.keep_node_secret("mllp-clients.pem", trusted),
        mllp_certificate=setup.keep_node_secret("mllp-tls.pem", pem),
        mllp_key="",
        mllp_plain=False,
    )


def _accept_plain_feed(setup: SetupWizard, place: str) -> Changes:
    """Return the settings of a plain feed. A new one that the network can reach needs the operator's word."""
    old = setup.config.source
    changes = _in("source", mllp=place, mllp_certificate="", mllp_key="", mllp_clients="")
    if setup.option("--mllp-plain") or old.mllp_plain:
        return changes | _in("source", mllp_plain=True)
    address = parse_host_port(place)
    if address and not is_loopback(address[0]) and place != old.mllp:
        raise usage_error(
            f"a plain feed at {place} has no login and no encryption, and a sender can write to any chart",
            "give --mllp-certificate auto, which makes the certificates. To continue anyway, add --mllp-plain",
        )
    print_status("! The feed has no login and no encryption. To change that, give --mllp-certificate auto.")
    return changes


def _make_feed_certificates(setup: SetupWizard, place: str) -> tuple[bytes, str]:
    """Write the engine's files into this folder. Return the node's certificate with its key, and the senders' file."""
    name = setup.config.name
    places = (parse_host_port(place), *map(parse_multiaddr, setup.config.addresses))
    hosts = [each[0] for each in places if each and each[0] not in (_ALL_ADDRESSES, "::")]
    now = datetime.now(UTC)
    certificate, key = make_self_signed(f"{name} feed", now, hosts)
    feed_file, engine_file = Path(f"{name}-feed.pem"), Path(f"{name}-engine.pem")
    write_private(feed_file, certificate, replace=True)
    print_status(f"Let the integration engine trust {feed_file}.")
    if setup.is_given("--mllp-clients"):
        return certificate + key, ""
    write_private(engine_file, b"".join(make_self_signed(f"{name} engine", now)), replace=True)
    print_status(f"Move {engine_file} to it: that is its certificate, with its key.")
    return certificate + key, str(engine_file)


def _read_trusted_senders(file: Path) -> bytes:
    """Return a file's certificates without the chains of listed senders, and say whom the feed will trust."""
    clients = TrustedClients(read_certificates(file))
    authorities = [certificate for certificate in clients.intended if is_authority(certificate)]
    unusable = [certificate for certificate in clients.intended if not permits_client_use(certificate)]
    # A bundle of authorities may well include one for servers.
    if unusable == clients.intended or not all(map(is_authority, unusable)):
        raise usage_error(
            f"a sender cannot use the certificate {format_subjects(unusable)}: its extended key usage lacks clientAuth",
            "have it issued for TLS client authentication",
        )
    if clients.chain_issuers:
        print_status(f"! Not trusted, because it is only a sender's chain: {format_subjects(clients.chain_issuers)}.")
    if authorities:
        print_status(f"! The feed trusts each sender with a certificate from: {format_subjects(authorities)}.")
    return clients.intended_pem()


def _ask_about_conversion(setup: SetupWizard, *, has_results: bool) -> Changes:
    old = setup.config.source
    zone = setup.ask("Time zone of the hospital, such as Europe/Berlin", "--time-zone", old.time_zone or NONE)
    question = "Encoding of each application that sends neither UTF-8 nor MSH-18, by MSH-3, such as LAB=windows-1252"
    encodings = _ask_for_pairs(setup, question, "--sender-encodings", old.sender_encodings, has_lists=True)
    changes = _in("source", time_zone=zone, sender_encodings=encodings)
    if has_results or setup.is_given("--sender-categories"):
        question = "Category of each application's results, by MSH-3, such as RIS=imaging,LIS=laboratory"
        pairs = _ask_for_pairs(setup, question, "--sender-categories", old.sender_categories)
        changes |= _in("source", sender_categories={name: each.lower() for name, each in pairs.items()})
    if has_results or setup.is_given("--sensitive-tests"):
        question = "Labels of test codes whose names do not show their topic, such as LAB473=HIV,LAB144=PREGNANT"
        pairs = _ask_for_pairs(setup, question, "--sensitive-tests", old.sensitive_tests)
        labels = {code: "genetics" if each.lower() == "genetics" else each.upper() for code, each in pairs.items()}
        changes |= _in("source", sensitive_tests=labels)
    return changes


def _ask_about_privacy(setup: SetupWizard) -> Changes:
    old = setup.config.source
    changes: Changes = {}
    if setup.is_given("--confidentiality-codes"):
        question = "Labels of local confidentiality codes"
        pairs = _ask_for_pairs(setup, question, "--confidentiality-codes", old.confidentiality_codes)
        changes |= _in("source", confidentiality_codes={code: each.upper() for code, each in pairs.items()})
    # A form with values of its own has a table, which no pair can state.
    plain = {name: each for name, each in old.consent_forms.items() if isinstance(each, str)}
    question = "Consent forms in CON segments, such as HIE OPT OUT=opt-out,HIE=opt-in,SURGERY=unrelated"
    named = {name: each.lower() for name, each in _ask_for_pairs(setup, question, "--consent-forms", plain).items()}
    if named != plain:
        changes |= _in("source", consent_forms={k: v for k, v in old.consent_forms.items() if k not in plain} | named)
    print_status("If PD1-12 means an opt-out, keep such patients closed. If it marks VIPs, let an emergency find them.")
    policy = setup.ask("Protected patients (closed or emergency)", "--protected", old.protected_patients).lower()
    if policy != old.protected_patients:
        changes |= _in("source", protected_patients=policy, opted_out_patients=old.opt_out_policy)
    return changes


def _ask_for_pairs(
    setup: SetupWizard, question: str, option: str, old: Mapping[str, str], *, has_lists: bool = False
) -> dict[str, str]:
    """Return the old pairs with those of the answer, or none at all for ``none``.

    An answer that names one form or code must not end the protection that the others give.
    With ``has_lists``, a word without a name continues the value before it.
    """
    shown = ",".join(f"{name}={value}" for name, value in old.items())
    answer = setup.ask(question, option, shown or NONE)
    if not answer:
        return {}
    if answer == shown:  # A name from config.toml may have a comma.
        return dict(old)
    pairs = dict[str, str]()
    for each in filter(str.strip, answer.replace(";", ",").split(",")):
        name, _, value = map(str.strip, each.partition("="))
        if has_lists and pairs and "=" not in each:
            last, listed = pairs.popitem()
            name, value = last, f"{listed}, {name}"
        if not (name and value):
            raise usage_error(f"{option}: write {each.strip()!r} as NAME=VALUE")
        pairs[name] = value
    named = {name.casefold() for name in pairs}
    kept = {name: value for name, value in old.items() if name.strip().casefold() not in named}
    if kept:
        print_status(f"These stay too: {', '.join(kept)}. To remove one, edit config.toml.")
    return kept | pairs


def configure_patient_identity(setup: SetupWizard) -> str:
    """Save the options about patients that no other step has used. It asks nothing else."""
    changes: Changes = {}
    if setup.is_given("--number-system"):
        changes["patient_number_system",] = _ask_for_mrn_system(setup)
    if setup.is_given("--without-key"):
        changes |= _ask_about_registration(setup)
    if setup.is_given("--partners"):
        changes |= _ask_for_partners(setup)
    if setup.is_given("--national-system"):
        changes |= _ask_for_national_system(setup)
    if setup.is_given("--follow-up-days"):
        changes |= _ask_for_follow_up(setup)
    setup.save(changes)
    return f"Saved: {', '.join(map('.'.join, changes))}."


def _ask_for_follow_up(setup: SetupWizard) -> Changes:
    days = setup.ask("Days of follow-up after a visit", "--follow-up-days").strip() or "0"
    if not days.isdecimal():
        raise usage_error(f"--follow-up-days: {days!r} is not a number of days")
    return _in("source", follow_up_days=int(days))


def _ask_for_mrn_system(setup: SetupWizard) -> str:
    question = "Identifier system of your MRNs, such as urn:oid:2.999.1"
    return setup.ask(question, "--number-system", setup.config.patient_number_system or None)


def _ask_about_registration(setup: SetupWizard) -> Changes:
    config = setup.config
    print_status(
        "Emergencies can find patients who never registered. Settle the legal ground first: patient-identity.md"
    )
    question = "Register patients without a key (yes or no)"
    without_key = setup.ask(question, "--without-key", "yes" if config.register_without_key else "no").lower()
    if without_key not in ("y", "yes", "n", "no"):
        raise usage_error(f"{without_key!r} is neither yes nor no")
    return {("register_without_key",): without_key.startswith("y")}


def _ask_about_discovery(setup: SetupWizard, earlier: Changes) -> Changes:
    if earlier["register_without_key",] or setup.is_given("--partners") or setup.is_given("--national-system"):
        return _ask_for_partners(setup) | _ask_for_national_system(setup)
    return {}


def _ask_for_partners(setup: SetupWizard) -> Changes:
    question = "Hospitals to ask for the chart of each admitted patient. They learn who was admitted"
    partners = setup.ask(question, "--partners", ",".join(setup.config.discovery_partners) or NONE)
    return {("discovery_partners",): (*partners.lower().replace(",", " ").split(),)}


def _ask_for_national_system(setup: SetupWizard) -> Changes:
    question = "System of the national patient identifier"
    system = setup.ask(question, "--national-system", setup.config.national_identifier_system or NONE)
    return {("national_identifier_system",): system}


# --- Audit messages ---------------------------------------------------------------------------------------------------


def configure_atna_sender(setup: SetupWizard) -> str:
    """Receive the ATNA messages of one more system."""
    _require_address(setup)
    gateway = setup.gateway
    if not (gateway.config.atna_certificate or gateway.config.certificate):
        raise CareTraceError("setup.no_address", "the gateway has no certificate", hint="caretrace setup address")
    sender = setup.ask("Name in the certificate of the system that sends, such as pacs.north.example", "--sender")
    # The log source is the one that has this sender already. A new one is named after the sender's first label, or
    # after the whole sender if that name is taken.
    name = next((name for name, each in setup.config.log_sources.items() if each.client == sender), None)
    name = name or sender.partition(".")[0]
    name = sender if name in setup.config.log_sources and setup.config.log_sources[name].client != sender else name
    changes: Changes = {("log_sources", name, "client"): sender}
    setup.preview_config(changes)
    file = setup.ask(
        "File of the authorities that certify all senders", "--sender-ca", gateway.config.atna_clients or None
    )
    listen = setup.option("--atna") or gateway.config.atna or f"{_ALL_ADDRESSES}:{_ATNA_PORT}"
    if not file:
        raise usage_error("ATNA requires the senders' certificate authority")
    _require_free("--atna", listen, gateway.config.atna)
    clients = setup.keep_authority("atna-clients.pem", str(Path(file).expanduser()))
    certificate = gateway.config.atna_certificate or gateway.config.certificate
    key = gateway.config.atna_key if gateway.config.atna_certificate else gateway.config.key
    setup.save(changes, atna=listen, atna_clients=clients, atna_certificate=certificate, atna_key=key)
    return f"The gateway receives the audit messages of {sender} on {listen}."
