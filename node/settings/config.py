"""A node's settings: parses and validates ``config.toml``. ``node.settings.home`` reads the file.

An environment variable can override every setting except ``name``: see ``node.settings.variables``.

To add a setting, give it a field with a default, and explain it in ``configs/example-config.toml``. A field's
annotation checks its type and range. The ``_check_`` functions have the rules that involve more. In their tables each
value is false, or else the text of the problem. The operator is told only the first problem.
"""

import ipaddress
import re
import tomllib
from collections.abc import Mapping
from typing import Annotated, Any, Literal
from urllib.parse import urlsplit
lazy from zoneinfo import ZoneInfo

import msgspec

from caretrace.hosts import is_loopback
from caretrace.protocol.codec import MemberName
from caretrace.protocol.codes import ROLES, SENSITIVITIES
from caretrace.text import EncodingError, ascii_encoding_named, encoding_named
from node.settings.variables import apply_variables
from node.summary_definition import EHR_SEARCHES

ENVIRONMENT_PREFIX = "CARETRACE_"
REACH_MAX = 256
ALL_TREATING = "*"
"""In ``discovery_partners``: all members that treat patients, also later ones. No member can have this name."""
_MIB = 1 << 20
_BUCKET = r"\As3://[a-z0-9][a-z0-9.-]{1,61}[a-z0-9](/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?\Z"
_HOST_NAME = re.compile(r"\A[A-Za-z0-9](?:[A-Za-z0-9.-]{0,251}[A-Za-z0-9])?\Z")

Address = Annotated[str, msgspec.Meta(max_length=256)]
_Addresses = Annotated[tuple[Address, ...], msgspec.Meta(max_length=8)]


class ConfigError(Exception):
    """A home or its settings cannot be used.

    Attributes:
        code: ``config.not_found``, ``config.damaged`` (no TOML), or ``config.invalid`` (a setting is wrong).
        field: the wrong setting, if there is one.
    """

    def __init__(self, code: str, detail: str, field: str | None = None) -> None:
        super().__init__(detail)
        self.code = code
        self.field = field


class BucketSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A vault in an object store that speaks S3: ``s3://BUCKET/PREFIX`` at an ``endpoint`` (a URL), or at Amazon.

    ``credentials`` is a TOML file of mode 0600 with ``access_key_id`` and ``secret_access_key``. Without it, they come
    from the environment (``AWS_ACCESS_KEY_ID``, ``AWS_SECRET_ACCESS_KEY``). They are never in the settings. Temporary
    ones have a ``session_token`` too; the node reads the file again each minute. ``ca`` is a file with the certificate
    (PEM) of the private authority that certifies the endpoint.
    """

    url: Annotated[str, msgspec.Meta(pattern=_BUCKET)]
    endpoint: Annotated[str, msgspec.Meta(pattern=r"\A(https?://[A-Za-z0-9.:\[\]-]{1,255})?\Z")] = ""
    region: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9-]{1,32}\Z")] = "us-east-1"
    credentials: str = ""
    ca: str = ""


class ServiceClientSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An OAuth service client (a "program" in the settings) that adds records or reads audit trails.

    ``keys`` is a file with its public keys: a JWK set, or one key as PEM. ``scopes`` are SMART scopes (``system/*.c``).
    """

    keys: Annotated[str, msgspec.Meta(min_length=1)]
    scopes: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=32)]


OFFICES = ("desk", "officer")
TOKEN_TYPES = ("at+jwt", "jwt", "jose", "")
"""The types that providers give access tokens. The empty one stands for a header without a type."""
# The gateway sets these parameters of a login request itself, so ``gateway.parameters`` may not.
_OWN_PARAMETERS = (
    *("response_type", "response_mode", "client_id", "redirect_uri", "scope"),
    *("state", "nonce", "code_challenge", "code_challenge_method"),
)
_Name = Annotated[str, msgspec.Meta(max_length=512)]
_Origin = Annotated[str, msgspec.Meta(pattern=r"\Ahttps?://[A-Za-z0-9.:\[\]-]{1,255}/?\Z")]
_Names = _Name | Annotated[tuple[_Name, ...], msgspec.Meta(max_length=16)]


class GatewaySettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The token socket, through which hospital software acts for people who are logged in. Off without ``url``.

    ``url`` is the gateway's address as its clients write it; people's tokens must be for ``URL/fhir``. ``issuer`` is
    the hospital's OpenID provider; ``ca`` is a file with the certificate of the private authority that certifies
    it. ``token_types`` are the types (``typ``) that its access tokens may have; RFC 9068 permits only ``at+jwt``.
    ``roles`` maps the provider's roles to roles on the ledger. ``new_people_per_day`` and ``reads_per_hour`` (of
    one person) are the thresholds of alarms. With ``names``, the staff list gets each person's name from their token.

    ``preset`` names one of ``node.hospital.sso.presets``. ``audience``, ``role_claim``, ``person_claim``,
    ``token_minutes``, ``scopes``, ``scope`` and ``parameters`` replace its parts, unless they have their default.

    With a ``client_id`` at the provider, the gateway serves the pages for staff, and asks for ``scope``. A page locks
    after ``idle_minutes``. ``offices`` maps the provider's roles to staff roles. The member's key signs at most
    ``signatures_per_day`` transactions per staff role, and for the desk only within ``desk_minutes`` of a login.
    """

    url: Annotated[str, msgspec.Meta(pattern=r"\A(https?://[a-z0-9.:\[\]-]{1,255}(/[A-Za-z0-9._~-]+)*)?\Z")] = ""
    socket: str = "run/gateway.sock"
    issuer: Annotated[str, msgspec.Meta(pattern=r"\A(https?://\S{1,500})?\Z")] = ""
    ca: str = ""
    preset: Literal["", "entra", "adfs", "keycloak"] = ""
    audience: _Names = ""
    role_claim: _Names = ""
    person_claim: _Name = ""
    token_minutes: Annotated[int, msgspec.Meta(ge=0, le=1440)] = 0
    scopes: Annotated[dict[str, str], msgspec.Meta(max_length=64)] = {}
    parameters: Annotated[dict[str, str | int], msgspec.Meta(max_length=16)] = {}
    token_types: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=16)] = TOKEN_TYPES
    roles: Annotated[dict[str, str], msgspec.Meta(max_length=256)] = {}
    programs: Annotated[dict[str, ServiceClientSettings], msgspec.Meta(max_length=64)] = {}
    new_people_per_day: Annotated[int, msgspec.Meta(ge=0, le=100_000)] = 20
    reads_per_hour: Annotated[int, msgspec.Meta(ge=1, le=100_000)] = 300
    names: bool = False
    client_id: Annotated[str, msgspec.Meta(max_length=255)] = ""
    client_auth: Literal["", "client_secret_basic", "client_secret_post"] = ""
    id_token_secret: str = ""
    provider_logout: bool = False
    launch_origins: Annotated[tuple[_Origin, ...], msgspec.Meta(max_length=16)] = ()
    launch_user_claim: _Name = ""
    scope: Annotated[str, msgspec.Meta(max_length=1024)] = "openid profile fhirUser user/*.rs user/Consent.c"
    idle_minutes: Annotated[int, msgspec.Meta(ge=1, le=240)] = 10
    desk_minutes: Annotated[int, msgspec.Meta(ge=5, le=840)] = 60
    offices: Annotated[dict[str, str], msgspec.Meta(max_length=256)] = {}
    signatures_per_day: Annotated[int, msgspec.Meta(ge=0, le=100_000)] = 200


class MailSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The SMTP ``server`` (``HOST:PORT``) through which the node notifies patients. Off without it.

    ``tls`` is ``starttls``, ``implicit`` (port 465), or ``off`` for a server on this machine. ``ca`` is a file with the
    certificate (PEM) of a private authority. ``password_file`` has mode 0600 and contains the password of ``user``.
    """

    server: str = ""
    sender: Annotated[str, msgspec.Meta(max_length=320)] = ""
    tls: Literal["starttls", "implicit", "off"] = "starttls"
    ca: str = ""
    user: Annotated[str, msgspec.Meta(max_length=255)] = ""
    password_file: str = ""


_WebAddress = Annotated[str, msgspec.Meta(pattern=r"\A(https?://[^\s@?#]{1,500})?\Z")]
_ResourceType = Annotated[str, msgspec.Meta(pattern=r"\A[A-Z][A-Za-z]{1,63}\Z")]
_Search = Annotated[str, msgspec.Meta(pattern=r"\A[A-Z][A-Za-z]{1,63}(\?[!-\"$-~]{1,500})?\Z")]


ProtectionPolicy = Literal["closed", "emergency", "open"]
Step = Literal["closed", "protected", "paused", "in doubt", "nothing"]
"""The scale of doubt, the strictest step first. ``release_policy`` says what each step does."""
FormMeaning = Literal["opt-out", "opt-in", "unrelated", "closed", "protected"] | dict[str, Literal["opt-out", "opt-in"]]
"""What it means to sign a consent form, or what each of its values means; or what a flag of HL7 v2 means."""
FLAG_NAME = re.compile(r"(?:(?!ADT)[A-Z0-9]{3} )?(?:PD1-12|PV2-22|ARV-3)(?: .*)?", re.IGNORECASE)
"""Such a flag in ``source.consent_forms``: its message type unless that is ADT, its field, perhaps a value."""
ValueMeaning = Literal["opt-out", "opt-in", "ignored"]
"""What one value on a consent form means."""
_FormName = Annotated[str, msgspec.Meta(pattern=r"\A[^*\s_][^*]{0,199}\*?\Z")]


OVER_TLS = "tls://"
"""Begins the address of an encrypted feed."""
MSH_18_FIRST = "MSH-18"
"""At the beginning of a sender's encodings, it lets each message that fits its own MSH-18 be read by that."""
CONVERTED_MESSAGES = {
    "ORU": ("Observation", "DiagnosticReport", "DocumentReference"),
    "ADT": ("AllergyIntolerance", "Condition", "Procedure", "Observation"),
    "MDM": ("DocumentReference",),
    "VXU": ("Immunization",),
    "RDE": ("MedicationRequest", "AllergyIntolerance"),
}
"""The HL7 v2 message types that the node converts, and the FHIR types that they yield."""


class EhrSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The EHR at ``fhir``, from which the node copies a patient's chart when somebody may read it. Off without it.

    A ``preset`` has what a vendor requires. ``practice`` is the number of the practice at athenahealth.
    ``export_types`` are the types of a Bulk Data export, if they are not those of the searches.
    ``fhir_encoding`` is that of responses that are not in UTF-8. Linked files may also lie at ``file_origins``.
    With a ``client_id``, the node logs in at ``token_url``, or where the EHR says, and asks for ``scope``. ``ca`` is a
    file with the certificate (PEM) of a private CA. ``searches`` are types, each with optional parameters. Charts
    are compared again after ``refresh_minutes``, and allergies and medicines at a read after ``fresh_seconds``.
    ``mllp`` is ``HOST:PORT`` for HL7 version 2 from ``mllp_senders``, or ``off``. ``mllp_authority`` is the assigning
    authority of the hospital's MRNs. ``mllp_number_types`` are their types. An admission declares a treatment of
    ``treatment_days``; none with 0. ``mllp_store`` are the message types whose clinical content becomes records.
    At ``tls://HOST:PORT``, the node shows ``mllp_certificate``, and trusts the senders that ``mllp_clients`` certify.
    ``mllp_ack`` says whether AA means that the ledger has a message, or that the inbox has.
    ``protected_patients`` says what permits access to the records of patients whom the EHR protects.
    """

    fhir: _WebAddress = ""
    preset: Literal["", "epic", "oracle-health", "athenahealth", "medplum"] = ""
    practice: Annotated[str, msgspec.Meta(pattern=r"\A[0-9]{0,12}\Z")] = ""
    client_id: Annotated[str, msgspec.Meta(max_length=255)] = ""
    token_url: _WebAddress = ""
    scope: Annotated[str, msgspec.Meta(max_length=4096)] = ""
    ca: str = ""
    file_origins: Annotated[tuple[_Origin, ...], msgspec.Meta(max_length=16)] = ()
    fhir_encoding: str = ""
    searches: Annotated[tuple[_Search, ...], msgspec.Meta(min_length=1, max_length=64)] = EHR_SEARCHES
    export_types: Annotated[tuple[_ResourceType, ...], msgspec.Meta(max_length=64)] = ()
    refresh_minutes: Annotated[int, msgspec.Meta(ge=1, le=10_080)] = 60
    fresh_seconds: Annotated[int, msgspec.Meta(ge=1, le=604_800)] = 3
    mllp: str = "off"
    mllp_senders: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()
    mllp_certificate: str = ""
    mllp_key: str = ""
    mllp_clients: str = ""
    mllp_plain: bool = False
    mllp_authority: Annotated[str, msgspec.Meta(max_length=255)] = ""
    mllp_national_authority: Annotated[str, msgspec.Meta(max_length=255)] = ""
    placeholder_names: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()
    mllp_number_types: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ("MR", "MRN", "PI", "PT")
    mllp_store: Annotated[tuple[str, ...], msgspec.Meta(max_length=16)] = ()
    mllp_ack: Literal["committed", "received"] = "committed"
    mllp_inbox_mib: Annotated[int, msgspec.Meta(ge=32, le=65_536)] = 1024
    mllp_test_messages: bool = False
    time_zone: str = ""
    sender_encodings: dict[str, str] = {}
    sender_categories: dict[str, str] = {}
    sensitive_tests: dict[str, str] = {}
    confidentiality_codes: dict[str, str] = {}
    consent_forms: dict[_FormName, FormMeaning] = {}
    consent_values: dict[_FormName, dict[str, ValueMeaning]] = {}
    protected_patients: ProtectionPolicy = "closed"
    opted_out_patients: Literal["", "closed", "emergency"] = ""
    treatment_days: Annotated[int, msgspec.Meta(ge=0, le=89)] = 14
    follow_up_days: Annotated[int, msgspec.Meta(ge=0, le=89)] = 0

    @property
    def mllp_place(self) -> tuple[str, int] | None:
        """The host and the port of the feed; None without one."""
        return parse_host_port(self.mllp.removeprefix(OVER_TLS))

    @property
    def opt_out_policy(self) -> ProtectionPolicy:
        """What opens the records of a patient who has opted out in the EHR. No treatment does."""
        return self.opted_out_patients or ("closed" if self.protected_patients == "closed" else "emergency")

    def policy_at(self, step: Step) -> ProtectionPolicy:
        """Return what opens the records of a patient whom a flag or a label has put on some step."""
        if step == "protected" and self.protected_patients != "open":
            return "emergency"
        return self.protected_patients if step == "closed" else "open"

    @property
    def is_mllp_encrypted(self) -> bool:
        """Whether the feed requires TLS."""
        return self.mllp.startswith(OVER_TLS)


LogColumn = Literal["time", "patient", "who", "name", "role", "act", "what", "purpose", "outcome"]
_SourceName = Annotated[str, msgspec.Meta(pattern=r"\A(?!caretrace\Z)[A-Za-z0-9][A-Za-z0-9._-]{0,63}\Z")]


class LogSourceSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A system of the hospital that reports events to its access log, such as its EHR.

    ``system`` is the system of MRNs that state none; ``Patient`` means the ids of FHIR Patients.
    ``systems`` replaces the systems that MRNs state, such as an HL7 assigning authority. ``zone`` is the time zone
    of local times (``Europe/Berlin``), and ``date_order`` says how to read ``01/02/2026``. ``columns`` names the
    columns of a table; a list joins several. ``failed`` are the outcomes in a table that mean a failure. ``encoding``
    is that of files without a byte order mark. ``client`` is the name in the certificate of an ATNA sender. After
    ``silent_hours`` without events, ``doctor`` warns: by default 3, for tables 27, and never with 0. ``server`` is
    the source's FHIR address, by which the node finds the patient of an event that names only a record.
    """

    system: str = ""
    systems: dict[str, str] = {}
    zone: str = ""
    date_order: Literal["", "dmy", "mdy", "ymd"] = ""
    columns: dict[LogColumn, str | tuple[str, ...]] = {}
    failed: tuple[str, ...] = ()
    encoding: str = ""
    client: str = ""
    server: str = ""
    silent_hours: Annotated[int, msgspec.Meta(ge=0, le=10_000)] | None = None


class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings of one node. Relative paths start at the home.

    ``listen`` and ``advertise`` are multiaddrs (``/ip4/10.0.0.5/tcp/4101``). The node announces ``advertise`` if the
    members know another address. ``reach`` replaces a member's announced address for this node, for example behind a
    tunnel or a gateway. ``http_tcp`` is ``HOST:PORT`` for health checks and, on loopback, for people who sign their
    requests; or ``off``. ``http_url`` is the address that these people use. On another address than loopback they
    need ``http_certificate`` with its ``http_key``, or a load balancer in ``http_proxies``.
    ``metrics_tcp`` is ``HOST:PORT`` for Prometheus, or ``off``. If more than ``blocks_behind_max`` blocks are missing,
    the node fetches the state instead of the blocks. ``vault`` is a folder, or a table with the settings of a bucket.
    ``gln`` is the member's GS1 number, shown to people who verify packs. If the law ``retain_basis`` requires it, the
    node keeps records that patients want erased until ``retain_years`` after the record's year. The node does not fetch
    blocks older than ``history_days``, and ``ledger prune`` removes them; 0 keeps all. ``draft_protocol`` lets the node
    follow a protocol version whose rules are not final. Use it on test networks only, because a later release may not
    open their ledger. ``gateway`` lets hospital software act for people who are logged in at the hospital.
    ``log_sources`` are the systems that report to the hospital's own access log. The node deletes a month of that log
    after ``log_years``.
    With ``backup_folder``, the node makes a backup every ``backup_minutes``, encrypted to the public keys
    ``backup_to``. It then copies that folder to ``backup_bucket``, if there is one. ``patient_number_system`` is the
    FHIR system of the MRNs that people type. Beside an identifier of this system, others do not identify a patient. If
    ``patient_identifier_systems`` names systems, only these and that one ever do. ``register_without_key`` lets the
    node register patients who have no key. From ``private_from_age`` on, a child's sensitive records are closed to
    their guardians. ``patient_notice`` is the address of the hospital's privacy notice, to which the patients' pages
    link. ``loinc_map`` is a file with the LOINC codes of the hospital's own codes, for studies. ``log_names`` is what
    patients learn about the staff in the hospital's own access log: ``name`` and role, only the ``role``, or nothing
    (``withheld``). Patients see ``log_names_reason`` if names are not shown. ``watch_certificates`` are files, or
    addresses with https, whose certificates' expiry raises alarms. ``mail`` is the server for messages to patients.
    ``source`` is the hospital's EHR. ``proxy`` is ``HOST:PORT`` of the HTTP proxy through which the node connects to
    other members, or ``off``. ``proxy_password_file`` has mode 0600 and contains the password of ``proxy_user``.
    """

    name: MemberName
    listen: Annotated[_Addresses, msgspec.Meta(min_length=1)]
    advertise: _Addresses = ()
    reach: Annotated[dict[MemberName, _Addresses], msgspec.Meta(max_length=REACH_MAX)] = {}
    proxy: str = "off"
    proxy_user: Annotated[str, msgspec.Meta(max_length=255)] = ""
    proxy_password_file: str = ""
    http_tcp: str = "off"
    http_url: Annotated[str, msgspec.Meta(pattern=r"\A(https?://[a-z0-9.:\[\]-]{1,255})?\Z")] = ""
    http_certificate: str = ""
    http_key: str = ""
    http_proxies: tuple[str, ...] = ()
    metrics_tcp: str = "off"
    watch_certificates: Annotated[tuple[str, ...], msgspec.Meta(max_length=32)] = ()
    socket: str = "run/node.sock"
    data: str = "data"
    vault: str | BucketSettings = "vault"
    data_keys: str = "datakeys"
    store: str = ""
    trade: str = "trade"
    gln: Annotated[str, msgspec.Meta(pattern=r"\A([0-9]{13})?\Z")] = ""
    patient_number_system: Annotated[str, msgspec.Meta(pattern=r"\A[^|\s]{0,255}\Z")] = ""
    patient_identifier_systems: tuple[Annotated[str, msgspec.Meta(pattern=r"\A[^|\s]{1,255}\Z")], ...] = ()
    register_without_key: bool = False
    implants_without_key: bool = True
    national_identifier_system: Annotated[str, msgspec.Meta(pattern=r"\A[^|\s]{0,128}\Z")] = ""
    discovery_partners: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()
    expect_sharing: bool = True
    activation_by_letter: bool = False
    private_from_age: Annotated[int, msgspec.Meta(ge=0, le=18)] = 14
    patient_notice: Annotated[str, msgspec.Meta(pattern=r"\A(https://\S{1,2000})?\Z")] = ""
    loinc_map: str = ""
    record_bytes_max: Annotated[int, msgspec.Meta(ge=1, le=16 * 1024 * _MIB)] = 4096 * _MIB
    retain_years: Annotated[int, msgspec.Meta(ge=0, le=200)] = 0
    retain_basis: Literal["legal-obligation", "public-health", "research", "legal-claims"] = "legal-obligation"
    mempool_transactions_max: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 20_000
    mempool_bytes_max: Annotated[int, msgspec.Meta(ge=_MIB, le=4096 * _MIB)] = 64 * _MIB
    blocks_behind_max: Annotated[int, msgspec.Meta(ge=1, le=1_000_000)] = 200
    history_days: Annotated[int, msgspec.Meta(ge=0, le=36_500)] = 0
    log_names: Literal["name", "role", "withheld"] = "name"
    log_names_reason: Annotated[str, msgspec.Meta(max_length=500)] = ""
    log_years: Annotated[int, msgspec.Meta(ge=3, le=200)] = 6
    log_sources: Annotated[dict[_SourceName, LogSourceSettings], msgspec.Meta(max_length=64)] = {}
    backup_folder: str = ""
    backup_to: tuple[Annotated[str, msgspec.Meta(pattern=r"\Aage1[0-9a-z]{58}\Z")], ...] = ()
    backup_minutes: Annotated[int, msgspec.Meta(ge=1, le=1440)] = 5
    backup_days: Annotated[int, msgspec.Meta(ge=1, le=365)] = 28
    backup_ledger: Literal["auto", "on", "off"] = "auto"
    backup_bucket: Annotated[str, msgspec.Meta(pattern=rf"\A\Z|{_BUCKET}")] | BucketSettings = ""
    second_place: Literal["backups", "replicated", "rehearsal"] = "backups"
    draft_protocol: bool = False
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: Literal["text", "json"] = "text"
    mail: MailSettings = MailSettings()
    source: EhrSettings = EhrSettings()
    gateway: GatewaySettings = GatewaySettings()

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses at which the other members find this node."""
        return self.advertise or self.listen


_RESULT_CATEGORIES = ("laboratory", "imaging", "genetics", "procedure", "vital-signs")
_UNKNOWN_ZONE = "this machine knows no such zone; write Europe/Berlin"
_TABLES_DEEP = 2
_FORMS = {
    "name": "a short name of small letters, digits and hyphens, such as north",
    "http_url": "an address in small letters without a path or a final slash, such as https://caretrace.north.example",
    "backup_to": "the public keys that caretrace backup key has shown; they begin with age1",
    "gln": "the 13 digits of the GLN",
    "national_identifier_system": "one system without spaces or |, such as https://fhir.nhs.uk/Id/nhs-number",
    "patient_number_system": "one system without spaces or |, such as urn:oid:2.999.1",
    "patient_identifier_systems": "each system without spaces or |, such as urn:oid:2.999.1",
    "log_sources": "names of letters, digits, dots, underscores and hyphens, other than caretrace",
    "vault.url": "s3://BUCKET or s3://BUCKET/PREFIX",
    "vault.endpoint": "an address without a path or a final slash, such as https://objects.example:9000",
    "vault.region": "a region in small letters, such as eu-central-1",
    "backup_bucket": "s3://BUCKET or s3://BUCKET/PREFIX",
    "gateway.url": "an address with a host in small letters and no final slash, such as https://fhir.north.example",
    "gateway.issuer": "the provider's address, such as https://login.north.example",
}
"""What a setting must look like, in place of its regular expression."""


def parse_config(data: bytes, environment: Mapping[str, str], file_name: str = "config.toml") -> Config:
    """Read settings from TOML; ``file_name`` names the file in errors.

    Raises:
        ConfigError: it is not TOML, or a setting is unknown or invalid. The message names file and setting.
    """
    content = parse_toml(data, file_name)
    _check_misplaced_keys(content, file_name)
    variables = apply_variables(content, Config, ENVIRONMENT_PREFIX, environment)
    config = convert_settings(content, Config, file_name, variables)
    try:
        _check_config(config, file_name)
    except ConfigError as error:
        if variable := variables.get(error.field or ""):
            raise ConfigError(error.code, variable + str(error).removeprefix(file_name), error.field) from None
        raise
    return config


def parse_toml(data: bytes, file_name: str) -> dict[str, Any]:
    """Return the content of a file of settings.

    Raises:
        ConfigError: it is not TOML.
    """
    try:
        return tomllib.loads(data.decode("utf-8-sig"))
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigError("config.damaged", f"{file_name} is not valid TOML: {error}") from None


def convert_settings[Settings: msgspec.Struct](
    content: Mapping[str, Any], kind: type[Settings], file_name: str, variables: Mapping[str, str]
) -> Settings:
    """Check the names and types of settings. ``variables`` are those that have set some, by setting.

    Raises:
        ConfigError: a setting is unknown or invalid. The message names its file or its variable.
    """
    try:
        return msgspec.convert(content, kind, strict=False)
    except msgspec.ValidationError as error:
        rule, _, place = str(error).partition(" - at `")
        field = place.rpartition("$.")[2].partition("`")[0].partition("[")[0] or None
        if "matching regex" in rule and (form := _FORMS.get((field or "").replace("backup_bucket.", "vault."))):
            rule = f"write {form}"
        elif rule.startswith("Invalid enum value") and field == "gateway.preset":
            rule = "write entra, adfs or keycloak, or leave it out for any other provider"
        elif rule.startswith("Expected `object`, got `str`"):
            rule = 'write a table, such as {name = "value"}'
        where = variables.get(field or "", file_name)
        raise ConfigError("config.invalid", f"{where}: {field + ': ' if field else ''}{rule}", field) from None


def _check_config(config: Config, file_name: str) -> None:
    _check_addresses(config, file_name)
    _check_people(config, file_name)
    _check_proxy(config, file_name)
    _check_gateway(config.gateway, file_name)
    _check_login_request(config.gateway, file_name)
    if config.backup_folder and not config.backup_to:
        raise ConfigError("config.invalid", f"{file_name}: backup_to: write {_FORMS['backup_to']}", "backup_to")
    if config.backup_bucket and not config.backup_folder:
        detail = f"{file_name}: backup_folder: name a folder in which the node makes the backups for backup_bucket"
        raise ConfigError("config.invalid", detail, "backup_folder")
    _check_mail(config.mail, file_name)
    _check_ehr(config, file_name)
    _check_log_sources(config.log_sources, file_name)


def _check_misplaced_keys(table: Mapping[str, Any], file_name: str, path: tuple[str, ...] = ()) -> None:
    """Refuse a setting of the node that was added at the end of the file, where TOML puts it into the last table."""
    for key, value in table.items():
        if isinstance(value, dict) and len(path) < _TABLES_DEEP:
            _check_misplaced_keys(value, file_name, (*path, key))
        # A name of one word, such as socket or trade, may also be a table's own setting, a role, or a member.
        elif path and "_" in key and key in Config.__struct_fields__:
            detail = f"{key} is in the table [{'.'.join(path)}]; move it above the first line that begins with ["
            raise ConfigError("config.invalid", f"{file_name}: {detail}", key)


def _check_addresses(config: Config, file_name: str) -> None:
    dialled = [("reach", addresses, 1) for addresses in config.reach.values()]
    for field, addresses, port_min in (("listen", config.listen, 0), ("advertise", config.advertise, 1), *dialled):
        for address in addresses:
            if not is_multiaddr(address, port_min):
                detail = f"{file_name}: {field}: {address!r} is not of the form /ip4/10.0.0.5/tcp/4101"
                raise ConfigError("config.invalid", detail, field)
    for field, place in (("http_tcp", config.http_tcp), ("metrics_tcp", config.metrics_tcp)):
        if place != "off" and parse_host_port(place) is None:
            raise ConfigError("config.invalid", f"{file_name}: {field}: {place!r} is neither HOST:PORT nor off", field)


def _check_proxy(config: Config, file_name: str) -> None:
    # The value is not repeated, because it may contain a password.
    form = "write HOST:PORT of an HTTP proxy, or off; a login goes into proxy_user and proxy_password_file"
    problems = {
        "proxy": config.proxy not in ("off", "") and parse_proxy(config.proxy) is None and form,
        "proxy_user": ":" in config.proxy_user and "a name cannot contain a colon; put the password into a file",
        "proxy_password_file": bool(config.proxy_user) != bool(config.proxy_password_file)
        and "set both proxy_user and proxy_password_file, or neither",
    }
    for setting, problem in problems.items():
        if problem:
            raise ConfigError("config.invalid", f"{file_name}: {setting}: {problem}", setting)


def _check_people(config: Config, file_name: str) -> None:
    is_public = bool(config.http_certificate or config.http_proxies)
    wrong = [each for each in config.http_proxies if not is_ip_network(each)]
    public = "http_certificate" if config.http_certificate else "http_proxies"
    for is_wrong, field, problem in (
        (wrong, "http_proxies", f"{''.join(wrong[:1])!r} is not an IP address, or a network such as 10.0.0.0/28"),
        (config.http_key and not config.http_certificate, "http_key", "it requires http_certificate"),
        (is_public and not config.http_url.startswith("https://"), public, "it requires an http_url with https://"),
        (config.http_url and config.http_tcp == "off", "http_url", "it requires http_tcp, such as 127.0.0.1:8101"),
        (
            config.http_url and not serves_users_over_tcp(config),
            "http_url",
            "http_tcp is not on loopback, so set http_certificate, or name your load balancer in http_proxies",
        ),
    ):
        if is_wrong:
            raise ConfigError("config.invalid", f"{file_name}: {field}: {problem}", field)


def _check_gateway(gateway: GatewaySettings, file_name: str) -> None:
    for field, url in (("gateway.url", gateway.url), ("gateway.issuer", gateway.issuer)):
        if url and not is_https_or_loopback(url):
            detail = (
                f"{file_name}: {field}: tokens are secrets, so it must begin with https:// unless it is on this machine"
            )
            raise ConfigError("config.invalid", detail, field)
    for name, role in gateway.roles.items():
        if role not in ROLES:
            detail = f"{file_name}: gateway.roles: {name!r} is mapped to {role!r}; use one of {', '.join(ROLES)}"
            raise ConfigError("config.invalid", detail, "gateway.roles")
    for name, staff_role in gateway.offices.items():
        if staff_role not in OFFICES:
            detail = f"{file_name}: gateway.offices: {name!r} is mapped to {staff_role!r}; use {' or '.join(OFFICES)}"
            raise ConfigError("config.invalid", detail, "gateway.offices")
    if gateway.offices and not gateway.client_id:
        detail = f"{file_name}: gateway.offices requires gateway.client_id, the pages' client at your provider"
        raise ConfigError("config.invalid", detail, "gateway.client_id")
    for is_wrong, field, need in (
        (not gateway.issuer, "issuer", "an issuer"),
        (not gateway.url or urlsplit(gateway.url).path, "url", "a url without a path"),
        ("openid" not in gateway.scope.split(), "scope", "openid in scope"),
    ):
        if gateway.client_id and is_wrong:
            raise ConfigError("config.invalid", f"{file_name}: gateway.client_id requires {need}", f"gateway.{field}")


def _check_login_request(gateway: GatewaySettings, file_name: str) -> None:
    own = [name for name in gateway.parameters if name in _OWN_PARAMETERS]
    is_old_login = "login" not in str(gateway.parameters.get("prompt", "login")).split()
    others = [scope for each in gateway.scopes.values() for scope in each.split() if not scope.startswith("user/")]
    for field, problem in (
        ("parameters", own and f"the gateway sets {own[0]} itself"),
        ("parameters", is_old_login and "prompt must contain login, or a shared PC keeps the previous person"),
        ("scopes", others and f"{others[0]!r} is not a SMART scope for people, such as user/*.rs"),
    ):
        if problem:
            raise ConfigError("config.invalid", f"{file_name}: gateway.{field}: {problem}", f"gateway.{field}")


def _check_mail(mail: MailSettings, file_name: str) -> None:
    place = parse_host_port(mail.server)
    problems = {
        "server": mail.server and place is None and "write HOST:PORT, such as mail.north.example:587",
        "sender": place and "@" not in mail.sender and "give the address from which the messages come",
        "tls": place and mail.tls == "off" and not is_loopback(place[0]) and "off requires a server on this machine",
        "password_file": bool(mail.user) != bool(mail.password_file) and "set both user and password_file, or neither",
    }
    for setting, problem in problems.items():
        if problem:
            raise ConfigError("config.invalid", f"{file_name}: mail.{setting}: {problem}", f"mail.{setting}")


def _check_ehr(config: Config, file_name: str) -> None:
    ehr = config.source
    place = ehr.mllp_place
    is_public = {
        name: url and not is_https_or_loopback(url) for name, url in (("fhir", ehr.fhir), ("token_url", ehr.token_url))
    }
    problems = {
        "patient_number_system": (ehr.fhir or place)
        and not config.patient_number_system
        and "[source] requires it: the identifier system of the hospital's MRNs in the EHR's Patient resources",
        **{
            f"source.{name}": wrong and "use https:// unless it is on this machine" for name, wrong in is_public.items()
        },
        "source.mllp": _find_address_problem(ehr),
        "source.mllp_senders": (
            not all(map(_is_network, ehr.mllp_senders))
            or (place and not is_loopback(place[0]) and not ehr.mllp_senders)
        )
        and "a sender can write to any chart, so list the IP addresses or networks that may send, such as 10.0.0.7",
        "source.fhir_encoding": _encoding_problem(ehr.fhir_encoding),
        "source.time_zone": ehr.time_zone and not _is_zone(ehr.time_zone) and _UNKNOWN_ZONE,
        "source.sender_encodings": _find_unknown_encoding(ehr.sender_encodings),
        "source.sender_categories": _find_unknown_value(ehr.sender_categories, _RESULT_CATEGORIES),
        "source.sensitive_tests": _find_unknown_value(ehr.sensitive_tests, (*SENSITIVITIES, "genetics")),
        "source.confidentiality_codes": _find_unknown_value(ehr.confidentiality_codes, (*SENSITIVITIES,)),
        "source.consent_forms": _find_wrong_meaning(ehr.consent_forms),
        "source.mllp_store": _find_store_problem(ehr),
        "source.searches": any(each.partition("?")[0] in ("Patient", "Binary", "Medication") for each in ehr.searches)
        and "leave out Patient, Binary and Medication: the node reads them when it needs them",
    }
    for field, problem in problems.items():
        if problem:
            raise ConfigError("config.invalid", f"{file_name}: {field}: {problem}", field)


def _find_unknown_encoding(by_sender: Mapping[str, str]) -> str:
    try:
        for names in by_sender.values():
            for name in re.sub(rf"(?i)\A\s*{MSH_18_FIRST}\s*,", "", names).split(","):
                ascii_encoding_named(name.strip())
    except EncodingError as error:
        return str(error)
    return ""


def _find_address_problem(ehr: EhrSettings) -> str:
    if ehr.mllp == "off":
        return ""
    if ehr.mllp_place is None:
        return f"write HOST:PORT, such as 10.0.0.5:2575, or {OVER_TLS}HOST:PORT, or off"
    if ehr.is_mllp_encrypted and not (ehr.mllp_certificate and ehr.mllp_clients):
        return "TLS requires mllp_certificate and mllp_clients"
    if not ehr.is_mllp_encrypted and (ehr.mllp_certificate or ehr.mllp_key or ehr.mllp_clients):
        return f"write {OVER_TLS}{ehr.mllp} to use the feed's certificates, or remove their settings"
    return ""


def _find_wrong_meaning(meanings: Mapping[str, FormMeaning]) -> str:
    for name, meaning in meanings.items():
        is_for_flags = meaning in ("closed", "protected")
        if FLAG_NAME.fullmatch(name) and not is_for_flags and meaning != "unrelated":
            return f"{name} is a flag, so use closed, protected or unrelated"
        if is_for_flags and not FLAG_NAME.fullmatch(name):
            return f"{name} is a form, so use opt-out, opt-in or unrelated. Flags have names such as ARV-3 LOC"
    return ""


def _find_unknown_value(table: Mapping[str, str], known: tuple[str, ...]) -> str:
    return next((f"{each!r} is none of {', '.join(known)}" for each in table.values() if each not in known), "")


def _find_store_problem(ehr: EhrSettings) -> str:
    """Each type of fact may have only one channel. Otherwise a chart would show it twice."""
    copied = {each.partition("?")[0] for each in (*ehr.searches, *ehr.export_types) if ehr.fhir}
    for kind in map(str.upper, ehr.mllp_store):
        if not (len(kind) == 3 and kind.isalnum()):
            return f"list message types without their events, such as {', '.join(CONVERTED_MESSAGES)}"
        if twice := ", ".join(sorted(copied.intersection(CONVERTED_MESSAGES.get(kind, copied)))):
            return f"{kind} messages would repeat what the node copies by FHIR ({twice}); choose one of the two ways"
    return ""


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        return False
    return True


def _check_log_sources(sources: Mapping[str, LogSourceSettings], file_name: str) -> None:
    clients = [each.client.casefold() for each in sources.values() if each.client]
    for name, each in sources.items():
        missing = [field for field in ("time", "patient", "who") if each.columns and field not in each.columns]
        missing += [field for field, column in each.columns.items() if not column]
        problems = {
            "columns": missing and f"name the column for {', '.join(missing)}",
            "zone": each.zone and not _is_zone(each.zone) and _UNKNOWN_ZONE,
            "encoding": _encoding_problem(each.encoding),
            "client": clients.count(each.client.casefold()) > 1 and "another source has the same client",
        }
        for setting, problem in problems.items():
            if problem:
                field = f"log_sources.{name}.{setting}"
                raise ConfigError("config.invalid", f"{file_name}: {field}: {problem}", field)


def _is_zone(name: str) -> bool:
    try:
        ZoneInfo(name)
    except KeyError, ValueError, OSError:
        return False
    return True


def _encoding_problem(name: str) -> str:
    try:
        encoding_named(name or "utf-8")
    except EncodingError:
        return "unknown; write windows-1250, for example"
    return ""


def is_https_or_loopback(url: str) -> bool:
    """Tell whether a request to a URL is private on the way: it is encrypted, or does not leave this machine."""
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
    except ValueError:
        return False
    return bool(host) and (parts.scheme == "https" or (parts.scheme == "http" and is_loopback(host)))


def serves_users_over_tcp(config: Config) -> bool:
    """Tell whether people may use the node over TCP. Unencrypted requests may come only from a named proxy."""
    place = parse_host_port(config.http_tcp)
    return place is not None and (is_loopback(place[0]) or bool(config.http_certificate or config.http_proxies))


def is_ip_network(text: str) -> bool:
    """Tell whether a text is an IP address, or a network such as ``10.0.0.0/28``."""
    try:
        ipaddress.ip_network(text.strip(), strict=False)
    except ValueError:
        return False
    return True


def user_facing_urls(config: Config, port: int) -> tuple[str, ...]:
    """Return the addresses under which people reach a node that listens on ``port``. Passkeys work at the last one.

    An IP address cannot have a passkey, so a node without ``http_url`` is also called localhost. Clients leave out a
    default port when they sign.
    """
    own = (f"http://{config.http_tcp.rpartition(':')[0]}:{port}", f"http://localhost:{port}")
    urls = (config.http_url,) if config.http_url else own
    return tuple(dict.fromkeys(map(without_default_port, urls)))


def without_default_port(url: str) -> str:
    """Return an address as browsers and most libraries write it: ``https://host:443/x`` becomes ``https://host/x``."""
    return re.sub(r"\A(?:(https://[^/?#]+):443|(http://[^/?#]+):80)(?=[/?#]|\Z)", r"\1\2", url)


def is_multiaddr(text: str, port_min: int = 1) -> bool:
    """Tell whether a text is a multiaddr that a node can use: IPv4, IPv6 or DNS, and a TCP port."""
    parts = text.split("/")
    if len(parts) != 5 or parts[0] or parts[3] != "tcp" or not _is_port(parts[4], port_min):
        return False
    kind, host = parts[1:3]
    if kind in ("dns", "dns4", "dns6"):
        return bool(_HOST_NAME.match(host))
    return (kind, _ip_version(host)) in (("ip4", 4), ("ip6", 6))


def format_multiaddr(host: str, port: int) -> str:
    """Write a host, by address or name, and a TCP port as a multiaddr."""
    kind = {4: "ip4", 6: "ip6"}.get(_ip_version(host), "dns")
    return f"/{kind}/{host}/tcp/{port}"


def parse_multiaddr(text: str) -> tuple[str, int]:
    """Return host and port of a multiaddr that ``multiaddr`` has written."""
    _, _, host, _, port = text.split("/")
    return host, int(port)


def parse_host_port(text: str) -> tuple[str, int] | None:
    """Read ``127.0.0.1:8101``, ``[::1]:8101`` or ``name:8101``; None if it is none of them."""
    host, colon, port = text.rpartition(":")
    if not colon or not _is_port(port, 0):
        return None
    if host.startswith("[") and host.endswith("]"):
        return (host[1:-1], int(port)) if _ip_version(host[1:-1]) == 6 else None
    return (host, int(port)) if _HOST_NAME.match(host) else None


def parse_proxy(text: str) -> tuple[str, int] | None:
    """Read a proxy's ``HOST:PORT``, also in the form ``http://HOST:PORT/``; None if it is neither."""
    place = parse_host_port(text.strip().lower().removeprefix("http://").removesuffix("/"))
    return place if place and place[1] else None


def _is_port(text: str, port_min: int) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= 5 and port_min <= int(text) <= 65535


def _ip_version(host: str) -> int:
    try:
        return ipaddress.ip_address(host).version
    except ValueError:
        return 0
