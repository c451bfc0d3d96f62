"""Debian's LemonLDAP::NG as a hospital's OpenID provider, with its sample accounts, and a person at its forms."""

import html
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import httpx

from tests.support.real_programs import running, system_program
from tests.support.real_provider import CLIENT

LONG_SECRET = "3f9c1b7e" * 8
_PORTAL = Path("/usr/share/lemonldap-ng/portal")
_NEW_CLIENT = {"IDTokenSignAlg": "HS512", "AccessTokenSignAlg": "RS256", "LogoutType": "front"}
_EXPORTED = {"name": "cn", "family_name": "sn", "email": "mail"}
"""What the manager of release 2.16 gives a new client. Its other options are off."""
_WEB_SERVER = f"""
    enable "Static", path => qr{{^/static/}}, root => "{_PORTAL}/htdocs";
    enable "Static", path => qr{{^/(javascript/|favicon)}}, root => "/usr/share";
    enable sub {{ my $app = shift; sub {{ my $r = $app->(@_); s/; domain=[^;]*// for @{{$r->[1]}}; $r }} }}"""
"""Serves the portal's files. Its cookies lose their domain, because clients accept none for localhost."""


@contextmanager
def lemonldap(
    folder: Path, port: int, *gateways: str, address: str = "", secret: str = LONG_SECRET, exports_groups: bool = False
) -> Iterator[str]:
    """Run the portal with OpenID Connect switched on, and one client. It has no signing key."""
    address = address or f"http://127.0.0.1:{port}"
    (sessions := folder / "sessions").mkdir(parents=True)
    storage = {"Directory": str(sessions), "LockDirectory": str(sessions)}
    storage["generateModule"] = "Lemonldap::NG::Common::Apache::Session::Generate::SHA256"
    client = {
        "ClientID": CLIENT,
        "ClientSecret": secret,
        "RedirectUris": " ".join(f"{each}/login/back" for each in gateways),
    }
    # Only the web server's user may read the package's first configuration. These are its settings for a login.
    packaged = {
        "cfgNum": 1,
        "cfgDate": 1,
        "authentication": "Demo",
        "userDB": "Same",
        "oidcServiceIgnoreScopeForClaims": 1,
    }
    packaged |= {"locationRules": {}, "whatToTrace": "_whatToTrace", "macros": {"_whatToTrace": "lc($_user)"}}
    settings = packaged | {
        "portal": f"{address}/",
        "domain": urlsplit(address).hostname,
        "globalStorageOptions": storage,
        "persistentStorage": "Apache::Session::File",
        "persistentStorageOptions": storage,
        "localSessionStorageOptions": {"cache_root": str(folder / "cache")},
        "issuerDBOpenIDConnectActivation": 1,
        "oidcRPMetaDataOptions": {
            CLIENT: {f"oidcRPMetaDataOptions{name}": value for name, value in (_NEW_CLIENT | client).items()}
        },
        "oidcRPMetaDataExportedVars": {CLIENT: _EXPORTED | ({"groups": "groups"} if exports_groups else {})},
    }
    (folder / "lmConf-1.json").write_text(json.dumps(settings))
    (start := folder / "lemonldap-ng.ini").write_text(
        f"[all]\nlogLevel = warn\nlogger = Lemonldap::NG::Common::Logger::Std\n"
        f"[configuration]\ntype = File\ndirName = {folder}\n"
        f"[portal]\nstaticPrefix = /static\ntemplateDir = {_PORTAL}/templates\nlanguages = en\n"
    )
    server = [system_program("plackup"), "-E", "deployment", "--listen", f"127.0.0.1:{port}", "-e", _WEB_SERVER]
    command = ["/usr/bin/env", f"LLNG_DEFAULTCONFFILE={start}", *server, _PORTAL / "htdocs/index.psgi"]
    with running(command, folder / "log", port=port):
        yield address


def log_in_at_lemonldap(browser: httpx.Client, address: str, user: str = "dwho") -> str:
    """Log in, and accept the client. Returns where the portal sends the browser back to."""
    page = {"accept": "text/html"}
    answer = browser.get(address, headers=page)
    for _ in range(8):
        if answer.next_request and answer.next_request.url.path == "/login/back":
            return str(answer.next_request.url)
        if answer.next_request:
            answer = browser.send(answer.next_request)
            continue
        hidden = re.findall(r'type="hidden"[^>]* name="(\w+)"[^>]* value="([^"]*)"', answer.text)
        form = {name: html.unescape(value) for name, value in hidden} | {"user": user, "password": user}
        answer = browser.post(answer.url, data=form, headers=page)
    raise AssertionError(f"the login does not end: {answer.url} {re.findall('trmsg=.{5}', answer.text)}")
