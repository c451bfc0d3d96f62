"""The privacy officer says what a flag and a form mean, in a browser."""

import shutil

import pytest

from tests.support.feeding_hospital import Hospital
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.own_backups import back_up_with_a_journal, keep_only_the_first_backup, new_backup_key
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def lose_the_disk_and_restore(network, backups):
    home = network.place("north").home
    network.kill("north")
    shutil.rmtree(home)
    keep_only_the_first_backup(backups)
    keys = ("--key", "backup.key", "--organisation-key", str(network.folder / "cold" / "north-organisation.key"))
    network.ask("restore", str(backups), *keys, "--home", str(home))
    network.start("north")


def test_the_officer_answers_once_and_a_restore_keeps_the_answer(tmp_path):
    with running_network(tmp_path / "net", "--no-people", is_one_story=True) as network:
        north = Hospital(network, "north", "4711")
        north.connect_feed()
        back_up_with_a_journal(network, "north", tmp_path / "backups", new_backup_key(network))
        north.send("ADT^A01", "PV1|1|I", "ARV|1|A|LOC", f"CON|1|F17^Form 17^L{'|' * 9}A")
        until(lambda: "questions_open" in str(network.status("north")))

        with staff_pages(network, "north") as browser:
            browser.press("[data-task=questions] a", "Questions")
            browser.see("#open-questions", "Other hospitals read only the allergies of one chart.")
            browser.press("#open-questions a", "ARV-3 LOC")
            browser.press("#answers label", "It is not about sharing")
            browser.press("#save-answer")
            browser.see("#save-answer-question", "This opens one chart further")
            browser.press("#save-answer-sure")
            browser.see("#answered", "It is not about sharing")

            browser.press("#open-questions a", "F17")
            browser.press("#answers label", "Signing it forbids")
            browser.press("#save-answer")
            browser.see("#save-answer-question", "This stores an opt-out for one patient")
            browser.press("#save-answer-sure")
            browser.see("#open-questions", "No question is open.")
            assert browser.complaints() == []

        lose_the_disk_and_restore(network, tmp_path / "backups")

        asked = network.ask("officer", "questions", "--node", "north")["questions"]
        assert [(each["code"], each["answer"], each["now"]) for each in asked] == [
            ("ARV-3 LOC", "unrelated", {"nothing": 1}),
            ("F17", "opt-out", {"closed": 1}),
        ]
