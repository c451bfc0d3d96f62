"""Gives a patient of north a second chart, as a transferred patient has one. The tests of the pages use her."""

import json
from datetime import date, timedelta
from zlib import crc32

from caretrace.client.http import Json
from cli.settings_file import with_settings
from tests.support.patience import until
from tests.support.running_network import RunningNetwork

UNKNOWN_MATCH = r"/v1/audit/matched-charts/.* 403"
"""A third hospital does not know the match, so its pages verify her trail only in part."""
_NORTH = ("--node", "north")
_EAST = ("--node", "east")
_SETTINGS = {("patient_number_system",): "urn:east", ("register_without_key",): True}


def add_second_chart(network: RunningNetwork, key: str = "pia", wallet: str = "wallet") -> str:
    """Register the patient at east with one vaccination, and add that chart to her account. Return its DID."""
    in_wallet = ("--wallet", str(network.folder / wallet))
    account = network.ask("key", "show", key, *in_wallet)["did"]
    mrn = f"E-{key}"
    _register_without_key(network)
    network.ask("patient", "name", mrn, *_name_at_north(network, key, account), "--address", "1 Elm Row, Leith", *_EAST)
    chart: str = network.ask("patient", "register", "--without-key", mrn, *_EAST)["patient"]
    path = network.folder / "vaccination.json"
    vaccination = {"resourceType": "Immunization", "status": "completed", "vaccineCode": {"text": "Tetanus vaccine"}}
    path.write_text(json.dumps(vaccination))
    network.ask("record", "add", str(path), "--patient", chart, "--category", "immunization", *_EAST)

    network.ask("patient", "other-files", mrn, "--ask", "north", *_EAST)
    _confirm_match(network)
    until(lambda: network.node("north").get("/v1/patient-files/own", Json, patient=account)["charts"])

    network.ask("patient", "checks", account, "--seen", "photo-id", "--checked-by", "Carla Roth", "--yes", *_NORTH)
    activate = ("patient", "activate", "east", "--as", key, *in_wallet, *_NORTH)
    network.refusal(*activate, exit_code=4)  # East posts no letters, so she goes to its desk.
    network.ask("patient", "checks", mrn, "--seen", "photo-id", "--checked-by", "Sam Oke", "--yes", *_EAST)
    request = network.ask("patient", "worklist", "--patient", mrn, *_EAST)["tasks"][0]
    network.ask(*activate, "--code", request["code"])
    network.settle()
    return chart


def _register_without_key(network: RunningNetwork) -> None:
    file = network.place("east").home / "config.toml"
    settings = with_settings(file.read_text(), _SETTINGS)
    if settings != file.read_text():
        file.write_text(settings)
        network.restart("east")


def _name_at_north(network: RunningNetwork, key: str, account: str) -> tuple[str, ...]:
    """Complete her name and birth date at north, and return them as options."""
    shown = network.node("north").post("/v1/patient-names/show", {"patients": [account]}, Json)
    known = next(iter(shown["patients"]), {})
    given, family = (known.get("name") or f"{key.title()} Weiss").split()
    options = ("--given", given, "--family", family, "--born", known.get("birth_date") or _birth_date(key))
    if not known.get("birth_date"):
        network.ask("patient", "name", known.get("number") or f"N-{key}", *options, "--patient", account, *_NORTH)
    return options


def _birth_date(key: str) -> str:
    """Give each patient another one, or east would ask its desk whether two of them are one person."""
    return str(date(1960, 1, 2) + timedelta(days=0 if key == "pia" else crc32(key.encode()) % 9000))


def _confirm_match(network: RunningNetwork) -> None:
    until(lambda: network.ask("patient", "worklist", *_EAST)["tasks"])
    (task,) = network.ask("patient", "worklist", *_EAST)["tasks"]
    network.ask("patient", "worklist", "--same", task["task"], *_EAST)
