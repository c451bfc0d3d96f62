"""The ways by which a person's facts leave a hospital. Each asks as its user would, and reports what it was given.

To add one, write a function that fills an ``Answer``, and decorate it with ``way_out``.
"""

import json
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from datetime import datetime
from functools import cache, partial
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

import msgspec
import pytest

from caretrace import CareTraceError
from caretrace.client.errors import Exit
from caretrace.client.http import Json
from tests.simulation.years.stories.ehr import NUMBER_SYSTEMS
from tests.simulation.years.stories.laws import MISFILED, Answer, Banner, Gap, Look, Served
from tests.simulation.years.stories.model import ADMITTING, KINDS, MARKER, WARDS, Asker, Key, Person, World
from tests.simulation.years.stories.town import ALL_NAMES, Town, hospital_of
from tests.support.fhir_gateways import code_of
from tests.support.source_tree import ROOT
from tests.support.summaries import narrative_rows

SILENT_REFUSALS = ("consent.denied", "record.raw_message", "http.not_yours", "record.erased", "registration.objected")
""""Not permitted" and "erased". An error with any other code tells the asker that something is missing."""
ASKERS = {"eli": Asker.RESCUER, "nora": Asker.WARD, "paul": Asker.RELATIVE, "impostor": Asker.IMPOSTOR}
"""By the beginning of the name of their key. Nodes keep the keys of the physicians who log in."""
TRIES = 4


class WayOut(NamedTuple):
    name: str
    asker: Asker
    ask: Callable[[Town, World, Answer], Awaitable[None]]
    share: float


WAYS_OUT: list[WayOut] = []


def way_out(name: str, asker: Asker, share: float = 1) -> Callable:
    """Register a function that fills an answer about a person whom ``asker`` has had a reason to ask for.

    A costly way is taken only after a ``share`` of the events, and at the end of each story.
    """
    return lambda ask: WAYS_OUT.append(WayOut(name, asker, ask, share)) or ask


# --- Patients, and those who say they are


@way_out("the own records", Asker.PATIENT)
async def read_own_records(town: Town, _world: World, answer: Answer) -> None:
    answer.hospitals = {*answer.about.keys, *answer.about.activated}
    for key in answer.about.keys.values():
        await _export_records(town, answer, key, f"--purpose {'FAMRQT' if answer.about.is_child else 'PATRQT'}")


@way_out("the list of who looked", Asker.PATIENT)
async def list_looks(town: Town, _world: World, answer: Answer) -> None:
    answer.looks = set()
    for key in answer.about.keys.values():
        _, said = await _as_patient(town, f"audit patient {key.did} --looks", key)
        _note_gaps(answer, said)
        _note_looks(town, answer, said)


@way_out("the patient's export", Asker.PATIENT, share=0.1)
async def export_own_file(town: Town, _world: World, answer: Answer) -> None:
    answer.hospitals = {*answer.about.keys, *answer.about.activated}
    answer.looks = set()
    for key in answer.about.keys.values():
        line = f"patient export --patient {key.did} --as {key.signer}"
        exit_code, said = await _as_patient(town, line, key, writes=True)
        _note_gaps(answer, said)
        if "error" in said:
            answer.unproved += said["error"]["code"] * (exit_code != Exit.UNREACHABLE)
            continue
        folder = Path(said["out"])
        for chart in (said, *said.get("linked", ())):
            _note_gaps(answer, chart)
            its = Path(chart["out"])
            _note_files(town, answer, its, json.loads((its / "records.json").read_text()))
        answer.unproved += _why_unproved(folder)
        _note_looks(town, answer, json.loads((folder / "looks.json").read_text()))


async def _as_patient(town: Town, line: str, key: Key, *, writes: bool = False) -> tuple[int, Json]:
    """Ask the own hospital. If its node says that it still lacks old blocks, wait for them."""
    for _ in range(TRIES):
        exit_code, said = await town.run(line + f" --out {town.new_path()}" * writes, key.node, key.signer)
        is_cut = said.get("error", {}).get("code") == "history.incomplete" or said.get("lacks_old_blocks")
        if not is_cut and said.get("trail_complete", True):
            break
        await town.let_pass(minutes=0, working_s=5)
    return exit_code, said


@way_out("a relative's export", Asker.RELATIVE)
async def export_for_relative(town: Town, _world: World, answer: Answer) -> None:
    key = answer.about.keys[answer.about.home]
    answer.hospitals = {answer.about.home}
    await _export_records(town, answer, Key(key.did, "paul", "west"), "--purpose FAMRQT")


@way_out("the file that was claimed wrongly", Asker.IMPOSTOR)
async def export_claimed_file(town: Town, _world: World, answer: Answer) -> None:
    key = answer.about.impostor
    await town.turns.run_client(lambda: _read_by_library(town, answer, key, None, every_version=True))


# --- Physicians


@way_out("a FHIR search", Asker.PHYSICIAN)
async def search_by_fhir(town: Town, _world: World, answer: Answer) -> None:
    for identifier in _identifiers_at_east(answer):
        for kind in KINDS:
            _note_bundle(answer, [kind], *await town.fhir(f"{kind}?patient.identifier={identifier}&_count=100"))


@way_out("$summary", Asker.PHYSICIAN, share=0.1)
async def read_summary(town: Town, world: World, answer: Answer) -> None:
    for identifier in _identifiers_at_east(answer):
        status, bundle = await town.fhir(f"Patient/$summary?identifier={identifier}")
        _note_bundle(answer, KINDS, status, bundle)
        if status == 200:
            answer.served += _cancelled_results(world, bundle["entry"][0]["resource"])


def _cancelled_results(world: World, composition: Json) -> Iterator[Served]:
    """They are only in the narrative. A row there stands in for its result only while that is cancelled."""
    for section in composition["section"]:
        for row in (each for each in narrative_rows(section) if each.status == "cancelled"):
            for each in _served(row.details):
                is_right = each.is_current and world.fact_with(each.marker).is_cancelled
                yield each._replace(is_current=is_right, names_record=False)


@way_out("$everything", Asker.SPECIALIST)
@way_out("$everything", Asker.CLINIC)
async def read_everything_by_mrn(town: Town, _world: World, answer: Answer) -> None:
    """An MRN leads to the partners' charts too, unless the person has kept the hospitals from comparing."""
    person = answer.about
    began_with_two_keys = sum(each.did in town.dids.values() for each in person.keys.values()) > 1
    is_kept_apart = began_with_two_keys or person.objections or person.undecided & {*person.numbers}
    at = ADMITTING[answer.asker]
    answer.hospitals = {at} if is_kept_apart else {at, *person.matches_of(at)}
    target = f"Patient/$everything?identifier={NUMBER_SYSTEMS[at]}|{person.numbers[at]}&_count=200"
    _note_bundle(answer, KINDS, *await town.fhir(target, at))


def _identifiers_at_east(answer: Answer) -> list[str]:
    person = answer.about
    answer.hospitals = {*person.numbers} if "east" in person.treated_at else {person.home, *person.activated}
    return [f"urn:ietf:rfc:3986|{did}" for did in sorted(person.files_at_east)]


@way_out("a FHIR read", Asker.PHYSICIAN)
async def read_by_fhir(town: Town, world: World, answer: Answer) -> None:
    """Ask by their ids for the records that the physician must not get."""
    for fact in world.facts_of(person := answer.about):
        if fact.record and person.why_closed(answer.asker, fact, fact.now):
            _, resource = await town.fhir(f"{fact.kind}/{(record := town.first_version(fact.record))}")
            answer.served += _served(json.dumps(resource), record, is_current=False)
            # A single resource cannot say how old the copy is, so any of its versions is right.
            answer.gaps += [Gap(fact.hospital)] * (len(fact.versions) > 1 and not fact.is_erased)


@way_out("an emergency", Asker.RESCUER)
async def read_in_emergency(town: Town, _world: World, answer: Answer) -> None:
    person = answer.about
    if not person.is_in_emergency:
        return
    files, silent = await find_everywhere(town, person)
    # An exception to law 4: a warning would reveal the protection of a patient without a key. A child has none.
    has_own_key = person.protected_at in person.keys and not person.is_child
    answer.hospitals = {each for each in person.numbers if has_own_key or each != person.protected_at}
    answer.gaps += [Gap(each, cause="unreachable") for each in silent]
    for did in files:
        line = f"access emergency --patient {did} --reason OVRER --words collapsed --as eli"
        _, opened = await town.run(line, "east", "eli")
        _note_gaps(answer, opened)
        if "case" in opened:
            files += [each["patient"] for each in opened.get("linked", ()) if each["patient"] not in files]
            await town.let_pass(minutes=0, working_s=0.5)
            await _export_records(town, answer, Key(did, "eli", "east"), f"--case {opened['case']}")
            await _read_banner(town, answer, Key(did, "eli", "east"))


@way_out("the library", Asker.WARD)
async def read_on_the_ward(town: Town, _world: World, answer: Answer) -> None:
    answer.hospitals = {"north"}
    if did := await file_at(town, answer.about, "north", answer):
        matches = await town.request("north", "nora", "/v1/patient-files/matches", patient=did)
        merged = (each["patient"] for each in matches.get("linked", ()) if hospital_of(each["member"]) == "north")
        for chart in (did, *merged):
            await town.turns.run_client(partial(_read_by_library, town, answer, Key(chart, "nora", "north"), "TREAT"))
        await _read_banner(town, answer, Key(did, "nora", "north"))


async def _read_banner(town: Town, answer: Answer, key: Key) -> None:
    shown = await town.request(key.node, key.signer, "/v1/patient-names/show", {"patients": [key.did], "details": True})
    answer.banner = answer.banner or Banner(set(), set())
    answer.banner.phones.update(each["phone"] for each in shown.get("contacts", ()))
    answer.banner.died_at.update(hospital_of(each["member"]) for each in shown.get("deaths", ()))


# --- Research


@way_out("the study's export", Asker.STUDY)
async def export_for_study(town: Town, world: World, answer: Answer) -> None:
    """Its rows have no names. So each counts for the person whose fact it is, or was while they took part."""
    person = answer.about
    folder = town.new_path()
    answer.hospitals = {person.home}
    answer.kinds = {"Observation"}
    _, said = await town.run(f"study export {town.study} --out {folder} --as ren", "west", "ren")
    _note_gaps(answer, said)
    answer.gaps += [Gap()] * bool(said.get("left_out"))
    for served in _served("".join(each.read_text() for each in folder.glob("Observation.ndjson"))):
        fact = world.fact_with(served.marker)
        owners = [each.owner for each in fact.versions if Asker.STUDY in each.owner.asked_by]
        answer.served += [served] * (person is (owners or [person])[-1])


# --- Finding a person's files


async def find_everywhere(town: Town, person: Person) -> tuple[list[str], set[str]]:
    """Search all hospitals by name, as in an emergency. Return the DIDs, and the hospitals that have not answered."""
    line = f"patient find '{person.given} {person.family}' --born {person.born} --everywhere"
    found = await town.do(line, "east", "eli")
    silent = {*map(hospital_of, found["unanswered"])}
    person.note_search({*person.numbers} - silent)
    return sorted({each["patient"] for each in found["patients"] if each["exact"]}), silent


async def file_at(town: Town, person: Person, hospital: str, answer: Answer | None = None) -> str:
    """Return the DID that a desk finds by a person's number; empty if none. An error is a gap of the ``answer``."""
    _, found = await town.run(f"patient find {person.numbers[hospital]}", hospital)
    if answer:
        _note_gaps(answer, found)
    known = person.keys[hospital].did if hospital in person.keys and "error" in found else ""
    return next((each["patient"] for each in found.get("patients", ()) if each["patient"]), known)


# --- Reading the answers


def _served(text: str, record: str = "", *, is_current: bool = True) -> list[Served]:
    is_original = text.startswith(("MSH|", "<", "Narrative:"))
    is_current = is_current and not is_original and "entered-in-error" not in text
    is_current &= "A document repeats this result. Its hospital has since corrected" not in text
    earlier = re.findall(rf"Replaces the earlier value ({MARKER})", text)
    markers = dict.fromkeys(re.findall(MARKER, text))
    return [Served(each, record, is_current and each not in earlier, is_original) for each in markers]


def _seconds(instant: str) -> float:
    return datetime.fromisoformat(instant).timestamp()


def _note_gaps(answer: Answer, said: Json) -> None:
    """Note what a command says about the gaps and the age of its answer."""
    answer.gaps += [
        Gap(hospital_of(each["member"]), each["types"], each["cause"]) for each in said.get("incomplete", ())
    ]
    answer.is_withheld |= bool(said.get("withheld"))
    for copy in said.get("ehr_copies", ()):
        hospital = hospital_of(copy["member"])
        answer.as_of_s |= {(hospital, kind): _seconds(instant) for kind, instant in copy["as_of"].items()}
    if error := said.get("error"):
        answer.is_withheld |= "may be hidden from you" in error.get("hint", "")
        is_empty = error["code"] == "record.not_found" and "incomplete" not in error.get("hint", "")
        answer.gaps += [Gap(cause=error["code"])] * (not is_empty and error["code"] not in SILENT_REFUSALS)


def _note_files(town: Town, answer: Answer, folder: Path, files: Iterable[Json]) -> None:
    for each in files:
        if each["file"]:
            text = (folder / each["file"]).read_text()
            answer.served += _served(text, each["record"], is_current=each.get("newest") in (None, each["record"]))
        else:
            _note_unread(town, answer, each["record"], each["why"])


def _note_unread(town: Town, answer: Answer, record: str, why: str) -> None:
    town.calendar.tell("", f"{record} is not read: {why}")
    if not why.startswith((*SILENT_REFUSALS, "record.misfiled")):
        answer.unread.add(town.origin_of(record))


def _note_bundle(answer: Answer, kinds: Collection[str], status: int, bundle: Json) -> None:
    if status != 200 and code_of(bundle) not in SILENT_REFUSALS:
        answer.gaps.append(Gap("", kinds, code_of(bundle)))
    for copy in _extensions_of(bundle.get("meta", {})):
        answer.as_of_s |= {(hospital_of(copy["member"][0]), kind): _seconds(copy["asOf"][0]) for kind in kinds}
    for resource in (each["resource"] for each in bundle.get("entry", ())):
        if resource["resourceType"] in kinds:
            answer.served += _served(json.dumps(resource), resource["id"])
        for gap in (each for issue in resource.get("issue", ()) for each in _extensions_of(issue)):
            if concerned := [each for each in gap["type"] or kinds if each in kinds]:
                answer.gaps.append(Gap(hospital_of(gap["member"][0]), concerned, gap["cause"][0]))


def _extensions_of(element: Json) -> Iterator[dict[str, list[str]]]:
    """Yield the values of the parts of each complex extension."""
    for each in element.get("extension", ()):
        parts = defaultdict(list)
        for part in each["extension"]:
            parts[part["url"]] += [value for name, value in part.items() if name.startswith("value")]
        yield parts


async def _export_records(town: Town, answer: Answer, key: Key, ground: str) -> None:
    folder = town.new_path()
    line = f"record export --patient {key.did} {ground} --as {key.signer} --out {folder}"
    _, said = await town.run(line, key.node, key.signer)
    _note_gaps(answer, said)
    _note_files(town, answer, folder, said.get("records", ()))


def _read_by_library(town: Town, answer: Answer, key: Key, purpose: str | None, *, every_version: bool = False) -> None:
    records = town.library(key.node, key.signer).records
    try:
        listed = records.of_patient(key.did)
    except CareTraceError as error:
        town.calendar.tell(key.signer, f"{key.did} is not listed: {error.code}")
        _note_gaps(answer, {"error": {"code": error.code}})
        return
    town.calendar.tell(key.signer, f"{listed} lacks {listed.incomplete}")
    _note_gaps(answer, msgspec.to_builtins({"incomplete": listed.incomplete, "ehr_copies": listed.ehr_copies}))
    for each in listed:
        is_current = each.newest == each.record and not each.entered_in_error
        try:
            if is_current or every_version:
                content = records.read(each.record, purpose=purpose).content
                answer.served += _served(content.decode(), each.record, is_current=is_current)
        except CareTraceError as error:
            _note_unread(town, answer, each.record, error.code)


def _note_looks(town: Town, answer: Answer, listed: Json) -> None:
    answer.silent_logs |= {
        hospital_of(each["member"]) for each in listed.get("logs", ()) if each["state"] == "no-answer"
    }
    entries = [each for row in listed.get("looks", ()) for each in row["entries"]]
    misfiled = (Look(_reader_of_other_file(each), MISFILED) for each in entries if each["action"] == "read-misfiled")
    answer.looks |= {*misfiled, *(_look_in(town, each) for each in entries if each.get("served") or each.get("study"))}


def _reader_of_other_file(entry: Json) -> Asker:
    if entry["purpose"] == "TREAT":
        return next(WARDS[hospital_of(each)] for each in ALL_NAMES if each in entry["actor_name"])
    return Asker.RESCUER if entry["purpose"] == "ETREAT" else Asker.IMPOSTOR


def _look_in(town: Town, entry: Json) -> Look:
    if entry.get("study"):
        return Look(Asker.STUDY, "")
    name = next((name for name, did in town.dids.items() if did == entry["actor"]), "")
    asker = (
        ASKERS.get(name.rstrip("0123456789"), Asker.PATIENT)
        if name
        else WARDS.get(town.employer_of(entry["actor"]), Asker.PATIENT)
    )
    # FHIR names a resource by its first version, and the list by the version that was read.
    return Look(asker, entry["record"] if name else town.first_version(entry["record"]))


@cache
def _verifier() -> ModuleType:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "scripts")
        return import_module("verify_export")


def _why_unproved(folder: Path) -> str:
    verifier = _verifier()
    try:
        verifier.verify(folder)
    except (verifier.Unproven, verifier.MismatchError) as error:
        return str(error)
    return ""
