"""The invariants hold across a key recovery at the desk.

Random stories do not draw it: its seven days would end treatments, and the model does not count days.
"""

from dataclasses import replace

import pytest

from tests.simulation.years.stories.patient_events import CHECKED, is_adult_with_key
from tests.simulation.years.stories.scene import EVENTS, Event, Scene
from tests.simulation.years.stories.test_stories import short_story

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


async def recover_at_desk(s: Scene) -> None:
    """{s.person} loses the key, and gets a new one at the desk of {s.at}"""
    lost, new = s.key, await s.town.new_key(s.person.nickname)
    friend = await s.town.new_key("friend")
    await s.desk(f"patient register --as {friend}")
    await s.choose(f"patient recover set --desk {s.at} --party {friend}")
    await s.desk(f"patient recover desk {lost.did} --new-key {new} {CHECKED}")
    await s.desk(f"patient recover confirm {lost.did} --new-key {new} --as {friend}")
    await s.town.network.skip(7.1)
    await s.desk(f"patient recover finish {lost.did} --as {new}")
    s.person.take_key(s.at, replace(lost, signer=new))


def test_records_consents_and_exclusions_outlast_the_lost_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(EVENTS, "recover_at_desk", Event(recover_at_desk, is_adult_with_key, 0))

    report = short_story("get_key grant keep_private recover_at_desk revoke")

    assert (len(report.steps), report.refusals, report.breaches) == (5, {}, {}), str(report)
