"""A fact about a patient has the same effect by each entrance of the same standing.

Each table has a row for a fact and its age. The opposite was stated 20 days ago. A *new* fact is 10 days old, an *old*
one 30, and an *undated* one states no time. A cell says what comes of it:

    yes      the fact holds
    no       it does not, and whoever gets a response is told why
    task     it does not, and the desk has one task
    pause    likewise, and other hospitals' treatments read nothing meanwhile
    refused  the request fails
"""

from typing import get_args

import pytest

from node.hospital.ehr.statements.model import Entrance, Statement
from tests.support.entrances import (
    ALIVE,
    DEAD,
    MARRIED,
    MERGE,
    PERMISSION,
    PROTECTED,
    REFUSAL,
    UNPROTECTED,
    Said,
    entrances_of,
    is_closed,
    is_dead,
    is_merged,
    is_paused,
    living_at,
    person,
    register,
)
from tests.support.source_tree import python_files, shown
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow

# The opposite came from a live source: that of the column, the feed for HL7 v2 files, or else a dated export.
AFTER_A_LIVE_SOURCE = """
                          feed  ehr   gateway  export  hl7    fhir   undated
opt-out         new       yes   yes   refused  yes     yes    yes    yes
opt-out         old       no    no    refused  no      no     no     no
opt-out         undated   yes   yes   refused  yes     pause  pause  pause
opt-in          new       yes   yes   refused  yes     task   task   task
opt-in          old       no    no    refused  no      no     no     no
opt-in          undated   yes   task  refused  task    task   task   task
protection      new       yes   yes   yes      yes     pause  pause  pause
protection      old       yes   yes   yes      no      pause  pause  pause
protection      undated   yes   yes   yes      yes     pause  pause  pause
unprotected     new       yes   yes   yes      yes     task   task   task
unprotected     old       no    yes   yes      no      task   task   task
unprotected     undated   yes   yes   yes      yes     task   task   task
death           new       yes   yes   yes      yes     task   task   task
death           old       no    yes   yes      no      task   task   task
death           undated   yes   yes   yes      yes     task   task   task
alive           new       yes   yes   yes      yes     task   task   task
alive           old       no    yes   yes      no      task   task   task
alive           undated   yes   yes   yes      yes     task   task   task
merge           new       yes   yes   yes      yes     task   task   task
merge           old       yes   yes   yes      yes     task   task   task
merge           undated   yes   yes   yes      yes     task   task   task
name            new       yes   yes   yes      yes     task   task   task
name            old       no    yes   yes      no      task   task   task
name            undated   yes   yes   yes      yes     task   task   task
address         new       yes   yes   yes      yes     no     no     no
address         old       no    yes   yes      no      no     no     no
address         undated   yes   yes   yes      yes     no     no     no
"""

# The hospital has only files, and the opposite came by the same entrance. A Patient has no date for a label or a death.
AFTER_A_FILE = """
                          hl7    fhir   undated
opt-out         new       yes    yes    yes
opt-out         old       no     no     no
opt-out         undated   pause  pause  pause
opt-in          new       yes    yes    yes
opt-in          old       no     no     no
opt-in          undated   task   task   task
protection      new       yes    yes    yes
protection      old       no     yes    yes
protection      undated   pause  yes    yes
unprotected     new       yes    task   task
unprotected     old       no     task   task
unprotected     undated   task   task   task
death           new       yes    yes    yes
death           old       no     yes    yes
death           undated   yes    yes    yes
alive           new       yes    task   task
alive           old       no     task   task
alive           undated   task   task   task
merge           new       task   task   task
merge           old       task   task   task
merge           undated   task   task   task
name            new       yes    yes    yes
name            old       no     no     no
name            undated   yes    yes    yes
address         new       yes    yes    yes
address         old       no     no     no
address         undated   yes    yes    yes
"""

COLUMNS = {
    **{each: [each] for each in ("feed", "ehr", "gateway", "export")},
    **{form: [f"{way} {form}" for way in ("add", "import", "library", "http")] for form in ("hl7", "fhir")},
    "undated": ["export without a manifest"],
}
# In the usual run, the entrances of one column take turns.
by_turns_and_whole = pytest.mark.parametrize("is_whole", [False, pytest.param(True, marks=pytest.mark.long)])
DAYS_AGO = {"new": 10, "old": 30, "undated": None}


# By fact: its kind of statement, what came before, the fact, and whether it holds.
FACTS = {
    "opt-out": ("SharingChoice", [PERMISSION], REFUSAL, is_closed),
    "opt-in": ("SharingChoice", [REFUSAL], PERMISSION, lambda *at: not is_closed(*at)),
    "protection": ("Protection", [PROTECTED, UNPROTECTED], PROTECTED, is_closed),
    "unprotected": ("Protection", [PROTECTED], UNPROTECTED, lambda *at: not is_closed(*at)),
    "death": ("Death", [ALIVE], DEAD, is_dead),
    "alive": ("Death", [DEAD], ALIVE, lambda *at: not is_dead(*at)),
    "merge": ("Merge", [Said()], MERGE, is_merged),
    "name": ("Name", [Said()], MARRIED, lambda *at: person(*at).family == "Holm"),
    "address": (
        "Details",
        [living_at("9 Old Lane")],
        living_at("1 New Road"),
        lambda *at: "New" in person(*at).address,
    ),
}


def rows_of(table):
    head, *lines = table.strip().splitlines()
    return {(fact, age): dict(zip(head.split(), cells, strict=True)) for fact, age, *cells in map(str.split, lines)}


async def play(way, entrance, mrn, fact, age, earlier_by):
    """Return the cell for one patient."""
    _, before, said, holds = FACTS[fact]
    for each in (mrn, f"{mrn}9") if said.is_merge else (mrn,):
        await register(way.site, each)
    if fact == "protection" and earlier_by not in COLUMNS:
        before = before[-1:]
    for place, each in enumerate(before):
        await way.send(earlier_by, mrn, each, 19 + len(before) - place)
    told = await way.send(entrance, mrn, said, DAYS_AGO[age])
    effects = {each["effect"] for each in told or ()}
    tasks = await way.tasks(mrn)
    if "refused" in effects:
        return "refused"
    if tasks:
        assert len(tasks) == 1
        cell = "pause" if tasks[0]["kind"] == "file_refusal" and is_paused(way.site, mrn) else "task"
        is_right = not holds(way.site, mrn) and (told is None or effects & {"task", "paused"})
    else:
        cell = "yes" if holds(way.site, mrn) else "no"
        is_right = told is None or ("applied" in effects if cell == "yes" else effects == {"ignored"})
    return cell if is_right else f"{cell}, but told {told}"


async def check_rows(way, table, fact, earlier_by, is_whole):
    expected, found = {}, {}
    for turn, age in enumerate(DAYS_AGO, [*FACTS].index(fact)):
        for column, cell in rows_of(table)[fact, age].items():
            entrances = COLUMNS[column]
            for entrance in entrances if is_whole else [entrances[turn % len(entrances)]]:
                mrn = str(1000 + len(found))
                expected[age, entrance] = cell
                found[age, entrance] = await play(way, entrance, mrn, fact, age, earlier_by(column, entrance))
    wrong = {at: cell for at, cell in found.items() if cell != expected[at]}
    assert not wrong, str(wrong)


@pytest.mark.parametrize("fact", FACTS)
@by_turns_and_whole
@in_region
async def test_each_fact_by_each_entrance_after_a_live_source_has_stated_the_opposite(north, fact, is_whole):
    live = {"hl7": "feed", "fhir": "export", "undated": "export"}
    async with entrances_of(north) as way:
        await check_rows(way, AFTER_A_LIVE_SOURCE, fact, live.get, is_whole)


@pytest.mark.parametrize("fact", FACTS)
@by_turns_and_whole
@in_region
async def test_each_fact_by_each_kind_of_file_at_a_hospital_that_has_only_files(north, fact, is_whole):
    async with entrances_of(north, is_live=False) as way:
        await check_rows(way, AFTER_A_FILE, fact, lambda _, entrance: entrance, is_whole)


def test_the_tables_have_each_kind_of_statement_and_each_entrance():
    takers = {shown(path) for path in python_files("node") if "statements.take" in path.read_text()}
    assert {name.rpartition("node/")[2] for name in takers} == {
        "hospital/ehr/hl7/adt.py",
        "hospital/ehr/hl7/message_store.py",
        "hospital/ehr/hl7/visit_tracker.py",
        "hospital/ehr/fhir/sync.py",
        "hospital/ehr/fhir/merges.py",
        "hospital/ehr/fhir/directory.py",
        "hospital/ehr/fhir/opt_outs.py",
        "hospital/ehr/fhir/exports.py",
        "hospital/ehr/files.py",
        "servers/api/unclaimed.py",
    }, "give a new entrance its column"
    assert {*get_args(Entrance)} - {"file"} <= COLUMNS.keys() == rows_of(AFTER_A_LIVE_SOURCE)["death", "new"].keys()
    assert {kind for kind, *_ in FACTS.values()} == {each.__name__ for each in get_args(Statement)}
    for table in (AFTER_A_LIVE_SOURCE, AFTER_A_FILE):
        assert [*rows_of(table)] == [(fact, age) for fact in FACTS for age in DAYS_AGO]
