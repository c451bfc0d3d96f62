"""What happens in a clinical trial, from protocol version 7 on."""

from caretrace.protocol.study import PARTICIPATION_SINCE
from node.ledger.contracts.protocol import version_in_force
from tests.simulation.years.stories.model import Asker
from tests.simulation.years.stories.patient_events import is_adult_with_key, note_participation
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event


def _has_trials(s: Scene) -> bool:
    return version_in_force(s.town.network.state) >= PARTICIPATION_SINCE


def _has_taken_part(s: Scene) -> bool:
    return Asker.STUDY in s.person.asked_by and _has_trials(s)


async def _amend(s: Scene, options: str = "") -> None:
    town = s.town
    protocol = town.file_with("The amended protocol")
    await town.do(f"study amend {town.study} --protocol {protocol} {options} --as ren", "west")
    await town.network.settle()
    await town.do(f"study approve {town.study} --protocol {protocol} --as board", "east")


async def _ask_while_the_study_gets_nothing(s: Scene) -> None:
    participants = [each for each in s.world.people if each.is_in_study]
    for person in participants:
        person.is_in_study = False
    await s.everybody_asks(RARE_MOMENT)
    for person in participants:
        person.is_in_study = True


@event(when=lambda s: is_adult_with_key(s) and not s.person.is_in_study and _has_trials(s), weight=3, alive=True)
async def take_part(s: Scene) -> None:
    """{s.person} consents to take part in the study"""
    await s.choose(f"consent grant --to {s.town.study} --purpose HRESCH --take-part")
    note_participation(s, by_rule=False)


@event(when=_has_taken_part, weight=2)
async def amend_and_ask_again(s: Scene) -> None:
    """The board approves an amendment that needs new consents"""
    await _amend(s, "--ask-again")
    for person in s.world.people:
        person.is_in_study &= person.joined_study_by_rule


@event(when=_has_taken_part, weight=2)
async def pause_and_extend_study(s: Scene) -> None:
    """The board pauses the study while everybody asks, and then approves its extension"""
    await s.town.do(f"study stop {s.town.study} --as board", "east")
    await _ask_while_the_study_gets_nothing(s)
    await _amend(s, "--until 400d")


@event(when=_has_taken_part, weight=2)
async def suspend_and_reinstate_researcher(s: Scene) -> None:
    """West revokes the researcher while everybody asks, and then reinstates them"""
    await s.town.do("practitioner revoke ren", "west")
    await _ask_while_the_study_gets_nothing(s)
    await s.town.do("practitioner reinstate ren --yes", "west")
