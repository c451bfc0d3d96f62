"""Files that say something about the patient herself. An old one must undo nothing that is newer."""

import time
from functools import partial

from tests.simulation.years.stories.daily_events import is_surely_in_bed, report, report_protection
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event
from tests.simulation.years.stories.ways_out import file_at

LONG_AGO = "20190301120000+0000"
PROTECTED, UNPROTECTED = (f"PD1{'|' * 12}{each}" for each in "YN")


def _now(s: Scene) -> str:
    return time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(s.now_s))


async def _add_file(s: Scene, *segments: str, stamp: str = LONG_AGO, fields: dict[int, str] | None = None) -> None:
    """Add an A08 with a PID segment that has some other ``fields``. Without these, it says nothing of a death."""
    stated = dict(enumerate(s.ehr.pid(s.person).split("|"))) | {30: ""} | (fields or {})
    file = s.town.file_with(s.ehr.archived_update(stamp, "|".join(stated.values()), *segments))
    await s.desk(f"record add {file} --patient {await file_at(s.town, s.person, s.at)}")


async def _decide(s: Scene, decision: str, *kinds: str) -> None:
    for task in (await s.desk("patient worklist"))["tasks"]:
        if task["kind"] in kinds:
            await s.desk(f"patient worklist --{decision} {task['task']}")


@event(when=is_surely_in_bed, weight=3, alive=True)
async def end_opt_out_of_ehr(s: Scene) -> None:
    """{s.person} opts out in the EHR of {s.at}. The desk ends that, and the EHR repeats the old form"""
    form = f"CON|1|001{'|' * 9}R||{_now(s)}"
    is_file = s.maybe("as a file")
    send = partial(_add_file, s, stamp=_now(s)) if is_file else partial(report, s, "A31", s.ehr.pid(s.person))
    await send(form)
    if is_file and s.at in s.person.agreed_at:
        await _decide(s, "done", "file_refusal")
    s.person.protected_at = s.person.opted_out_at = s.at
    if s.maybe("then a file with her agreement of 2019"):
        await _add_file(s, f"CON|1|001{'|' * 9}A||{LONG_AGO}")
    await s.everybody_asks(RARE_MOMENT)
    await _decide(s, "done", "file_opt_in")
    await s.desk(f"patient object {s.number} --withdraw")
    s.person.protected_at = s.person.opted_out_at = ""
    s.person.agreed_at.add(s.at)
    await send(form)
    # A restore would replay the messages, and the desk would have to decide again.
    await s.back_up()


@event(when=is_surely_in_bed, weight=6)
async def add_archived_update(s: Scene) -> None:
    """A file of 2019 about {s.person} reaches {s.at}, and the desk finds that it is outdated"""
    fields = {30: "Y" if not s.person.died_at and s.maybe("it calls her dead") else "N"}
    if s.person.phones and s.maybe("with another telephone number"):
        fields[13] = "555-0199"
    if s.maybe("with another family name"):
        fields[5] = f"Achterberg^{s.person.given}"
    await _add_file(s, fields=fields)
    await s.everybody_asks(RARE_MOMENT)
    await _decide(s, "done", "file_alive", "file_death", "file_name")
    await s.back_up()


@event(when=is_surely_in_bed, weight=4, alive=True)
async def contradict_protection(s: Scene) -> None:
    """{s.at} protects {s.person}, a file says the opposite while everybody asks, and the EHR ends the protection"""
    await report_protection(s, s.person, "Y")
    s.person.protected_at = s.at
    await s.town.let_pass(minutes=1, working_s=0)
    await _add_file(s, UNPROTECTED, stamp=LONG_AGO if s.maybe("it is of 2019") else _now(s))
    await s.everybody_asks(RARE_MOMENT)
    await _decide(s, "done", "file_unprotected")
    await report_protection(s, s.person, "N")
    s.person.protected_at = ""
    await s.back_up()


@event(when=is_surely_in_bed, weight=4, alive=True)
async def protect_by_file(s: Scene) -> None:
    """A file protects {s.person} at {s.at} while everybody asks, and a later file ends that"""
    await _add_file(s, PROTECTED, stamp=_now(s))
    await _decide(s, "done", "file_refusal")  # After an earlier protection has ended, it only pauses.
    s.person.protected_at = s.at
    if s.maybe("a file of 2019 says the opposite"):
        await _add_file(s, UNPROTECTED)
    if s.maybe("the EHR knows of no protection"):
        await report_protection(s, s.person, "N")
    await s.everybody_asks(RARE_MOMENT)
    await _add_file(s, UNPROTECTED, stamp=_now(s))
    s.person.protected_at = ""
    await s.back_up()
