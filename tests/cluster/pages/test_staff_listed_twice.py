"""The privacy officer settles staff who appear twice, in a browser."""

import pytest

from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

NAMES = {"eric": "Eric Ex", "eric-2": "Dr. Eric Ex", "mia": "Mia Sato", "other-mia": "Mia Sato"}


def test_one_press_links_a_pair_or_settles_a_namesake_and_another_undoes_the_link(tmp_path):
    with running_network(tmp_path / "net", "--no-people", "--protocol", "8", is_one_story=True) as network:
        dids = {}
        for who, name in NAMES.items():
            enrolled = network.ask("practitioner", "enrol", who, "--role", "physician", "--node", "south")
            network.ask("staff", "name", who, name, "--node", "south")
            dids[who] = enrolled["practitioner"]
        network.ask("practitioner", "revoke", "eric", "--node", "south")

        def former_dids():
            return network.ask("practitioner", "show", "eric-2", "--node", "north").get("former_dids")

        with staff_pages(network, "south") as browser:
            browser.press("[data-task=duplicates] a", "Staff listed twice")
            browser.see("#pairs", "revoked")
            browser.press(f'[data-newer="{dids["eric-2"]}"] button', "Same person")
            browser.see("#linked", "Staff with linked keys or logins: 1")
            browser.press("#pairs button", "Different people")
            browser.see("#pairs", "No undecided name")
            assert former_dids() == [dids["eric"]]

            browser.press("#linked summary")
            browser.press("#linked button", "Not the same person")
            browser.see("body", "Saved as different people")
            until(lambda: former_dids() is None)
            assert browser.complaints() == []
