"""A rehearsal foretells what the feed does, and its settings or answers leave only real refusals and protections."""

import json
import os
from collections import Counter

import pytest
from msgspec.structs import asdict

from node.formats.fhir.consent_forms import STEPS, strictest
from node.hospital.ehr.rehearsal.sightings import WAITS
from node.settings.home import Home, load_config
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.invented_week import CASES, MEANINGS, SETTINGS, complete, invent_week, mrn_of, stay_on_two_wards
from tests.support.mock_ehr import SYSTEM
from tests.support.program import caretrace


def rehearse(folder, *options):
    return caretrace("source", "test", "--files", "week.hl7", "--home", "home", *options, folder=folder).stdout


def step_at_the_node(town, number):
    store = town.north.ehr.index.store
    mrns = [f"{SYSTEM}|{mrn_of(number)}"]
    by_policy = {"closed": "closed", "emergency": "protected", "open": "nothing"}
    steps = (each.step for each in store.opt_outs.tasks.waiting_of(mrns))
    protections = store.registrar.protections
    of_flags = "in doubt" if protections.is_in_doubt(mrns) else "nothing"
    return strictest([by_policy[protections.policy_for(mrns)], of_flags, *steps])


async def start_with_the_settings(town, folder):
    await town.start(registers=True, **asdict(load_config(Home(folder / "home"), os.environ).source))
    await town.town.settle()


async def counts_at_the_node(town, admissions):
    ehr = town.north.ehr
    steps = Counter(step_at_the_node(town, number) for number in range(admissions))
    tasks = (await ehr.worklist._find_tasks("", None)).values()
    return {
        "steps": {step: steps[step] for step in STEPS},
        "tasks": sum(each.kind != "unreadable_name" for each in tasks),
        "unusable": ehr.inbox.metrics().parked,
    }


@pytest.mark.slow
async def test_the_feed_does_what_was_rehearsed_before_and_after_the_settings_are_pasted(tmp_path):
    admissions = len(CASES)
    (tmp_path / "home").mkdir()
    (settings := tmp_path / "home/config.toml").write_text(SETTINGS)
    async with converting_town(tmp_path) as town:
        town.town.vote_for_treatments()
        week = [*invent_week(admissions, town.chain.wall_ms() / 1000)]
        (tmp_path / "week.hl7").write_bytes(b"".join(week))
        rehearsed = json.loads(rehearse(tmp_path, "--json"))

        await start_with_the_settings(town, tmp_path)
        for message in week:
            await town.north.ehr.admissions.handle_message(message)
        await town.town.settle()

        counts = await counts_at_the_node(town, admissions)
        assert counts == {name: rehearsed[name] for name in counts}
        assert [name for name, count in (counts["steps"] | counts).items() if not count] == ["protected", "tasks"]
        forms = Counter()
        for (names, value, _), count in town.north.ehr.index.store.opt_outs.arrivals.items():
            forms[names[0], value] += count
        assert forms == {
            (each["name"].partition(", ")[0], each["value"]): each["count"]
            for each in rehearsed["findings"]
            if each["topic"] == "form" and each["effect"] != WAITS
        }

        text = rehearse(tmp_path)
        settings.write_text(SETTINGS + complete(text[text.index("# Replace") :]))
        rehearsed = json.loads(rehearse(tmp_path, "--json"))
        await start_with_the_settings(town, tmp_path)

        counts = await counts_at_the_node(town, admissions)
        assert counts == {name: rehearsed[name] for name in counts}
        wanted = [CASES[number % len(CASES)][2] for number in range(admissions)]
        assert [step_at_the_node(town, number) for number in range(admissions)] == wanted
        assert ((await town.north.ehr.worklist.show_tasks()).total, counts["unusable"]) == (0, 0)


@pytest.mark.parametrize(
    "admissions", [pytest.param(len(CASES), marks=pytest.mark.slow), pytest.param(500, marks=pytest.mark.long)]
)
async def test_the_officer_gets_the_rehearsals_questions_and_her_answers_need_no_start(tmp_path, admissions):
    (tmp_path / "home").mkdir()
    (tmp_path / "home/config.toml").write_text(SETTINGS + 'sender_encodings = { ED = "windows-1252" }')
    async with converting_town(tmp_path) as town:
        town.town.vote_for_treatments()
        town.town.gateway.provider.now_s = lambda: town.chain.wall_ms() / 1000  # The week's blocks move the clock.
        town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("PSY",)))
        now_s = town.chain.wall_ms() / 1000
        week = [*invent_week(admissions, now_s), *stay_on_two_wards(now_s)]
        (tmp_path / "week.hl7").write_bytes(b"".join(week))
        await start_with_the_settings(town, tmp_path)
        ehr = town.north.ehr
        for message in week:
            await ehr.admissions.handle_message(message)
        await town.town.settle()
        await town.settle()

        asked = (await ehr.questions.show()).questions
        assert sorted(each.code for each in asked) == sorted(MEANINGS.keys() - {"ED", "LOC774"})
        assert len(asked) == json.loads(rehearse(tmp_path, "--json"))["questions"]
        assert (await ehr.worklist.show_tasks()).total == 0

        for each in asked:
            answer = MEANINGS[each.code]
            await ehr.questions.answer(await ehr.questions.check(each.question, answer), answer, "Olga Lind")

        shared = (["Troponin"], ["Heparin"])
        wanted = [CASES[number % len(CASES)][2] for number in range(admissions)]
        assert [step_at_the_node(town, number) for number in range(admissions)] == wanted
        assert ((await ehr.worklist.show_tasks()).total, ehr.questions.open_count) == (0, 0)
        await town.town.settle()
        assert (await town.search("Observation"), await town.search("AllergyIntolerance")) == shared

        await start_with_the_settings(town, tmp_path)
        assert [step_at_the_node(town, number) for number in range(admissions)] == wanted
        assert (await town.search("Observation"), await town.search("AllergyIntolerance")) == shared
