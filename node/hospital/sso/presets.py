"""Turns the settings of ``[gateway]`` into rules for tokens, and into the pages' request for a login.

A preset holds the documented behaviour of one kind of provider. A setting can override each of its values.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from node.hospital.sso.schemas import PagesSettings, is_smart_scope
from node.hospital.sso.tokens import PAGES_SCOPES, UserTokenRules
from node.settings.config import GatewaySettings

_ENTRA_ISSUER = re.compile(r"https://login\.microsoftonline\.com/([0-9a-f-]{36})/v2\.0")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProviderPreset:
    """The defaults for one kind of provider. ``{audience}`` and ``{client_id}`` stand for these settings.

    ``advice`` says, by claim, how that provider's administrator adds it.
    """

    # ``scope`` and ``parameters`` go into the pages' request for a login. ``scopes`` maps the provider's own scopes to
    # SMART's. ``token_minutes`` is the longest lifetime that a token may have.
    scope: str
    parameters: Mapping[str, str]
    role_claims: tuple[str, ...]
    person_claim: str
    token_minutes: int
    scopes: Mapping[str, str] = field(default_factory=dict)
    advice: Mapping[str, str] = field(default_factory=dict)


PRESETS: Mapping[str, ProviderPreset] = {
    # Without a preset, the provider is a SMART server.
    "": ProviderPreset(
        scope=f"openid profile fhirUser {' '.join(PAGES_SCOPES)}",
        parameters={"aud": "{audience}", "prompt": "login", "max_age": "0"},
        role_claims=(),
        person_claim="sub",
        token_minutes=15,
    ),
    # Its ``sub`` differs between applications. Access tokens last 60 to 90 minutes, and ``iat`` may be 5 minutes early.
    "entra": ProviderPreset(
        scope="openid profile offline_access",
        parameters={"prompt": "login", "max_age": "0"},
        role_claims=("roles", "groups"),
        person_claim="oid",
        token_minutes=95,
        scopes={"user.all.read": "user/*.rs"},
        advice={
            "roles": "assign an app role to the person or their group, in the enterprise application",
            "auth_time": "add the optional claim auth_time, in the app registration's token configuration",
        },
    ),
    # Claim rules apply only to the access token for a named resource. That token has no ``sub``.
    "adfs": ProviderPreset(
        scope="openid",
        parameters={"resource": "{audience}", "prompt": "login"},
        role_claims=("role", "group"),
        person_claim="upn",
        token_minutes=60,
        advice={
            "roles": "add an issuance transform rule to the web API that sends groups as the claim Role",
            "person": "add an issuance transform rule to the web API that sends it",
            "name": "add an issuance transform rule to the web API that sends Display-Name as the claim type name",
        },
    ),
    "keycloak": ProviderPreset(
        scope="openid profile",
        parameters={"prompt": "login", "max_age": "0"},
        role_claims=("realm_access.roles", "resource_access.{client_id}.roles", "groups"),
        person_claim="sub",
        token_minutes=15,
        advice={
            "roles": "switch on 'Add to ID token' in the mappers of the client scope roles",
            "auth_time": "give the client the client scope basic",
        },
    ),
}


def user_token_rules(settings: GatewaySettings) -> UserTokenRules:
    """Return what the node requires of people's tokens."""
    preset = PRESETS[settings.preset]
    role_claims = _several(settings.role_claim) or preset.role_claims
    tenant = _ENTRA_ISSUER.fullmatch(settings.issuer)
    return UserTokenRules(
        issuer=settings.issuer,
        # Entra ID gives an API tokens of version 1 unless its manifest asks for version 2.
        other_issuers=(f"https://sts.windows.net/{tenant[1]}/",) if tenant else (),
        audiences=_audiences(settings),
        types=settings.token_types,
        lifetime_s=60 * (settings.token_minutes or preset.token_minutes),
        person_claim=settings.person_claim or preset.person_claim,
        role_claims=tuple(each.replace("{client_id}", settings.client_id) for each in role_claims),
        roles=settings.roles,
        scopes={**preset.scopes, **settings.scopes},
        requires_practitioner=not settings.preset,
        pages_client=settings.client_id,
        pages_ask_for_scopes=any(map(is_smart_scope, _scope(settings).split())),
    )


def staff_pages_settings(settings: GatewaySettings, ca: str) -> PagesSettings:
    """Return what the gateway needs to log people in. ``ca`` is the provider's private CA, as PEM."""
    audiences = _audiences(settings)
    usual = {name: value.format(audience=audiences[0]) for name, value in PRESETS[settings.preset].parameters.items()}
    parameters = usual | {name: str(value) for name, value in settings.parameters.items()}
    return PagesSettings(
        url=settings.url,
        client_id=settings.client_id,
        scope=_scope(settings),
        idle_s=60 * settings.idle_minutes,
        ca=ca,
        audiences=audiences,
        client_auth=settings.client_auth,
        provider_logout=settings.provider_logout,
        launch_origins=settings.launch_origins,
        launch_user_claim=settings.launch_user_claim,
        parameters={name: value for name, value in parameters.items() if value},
    )


def _scope(settings: GatewaySettings) -> str:
    # This must equal the default of ``scope`` in ``node.settings.config``. It means that the operator has chosen none.
    usual = PRESETS[""].scope
    return PRESETS[settings.preset].scope if settings.scope == usual else settings.scope


def _audiences(settings: GatewaySettings) -> tuple[str, ...]:
    return _several(settings.audience) or (f"{settings.url}/fhir",)


def _several(setting: str | tuple[str, ...]) -> tuple[str, ...]:
    return tuple(filter(None, (setting,) if isinstance(setting, str) else setting))
