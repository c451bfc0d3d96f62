"""What people have signed is carried out on a real network, also after an outage of more than a day."""

from collections.abc import Iterator

import pytest

from tests.support.browser import browsing
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.jumping_clock import clocked_network, let_pass, needs_compiler, set_clock
from tests.support.running_network import RunningNetwork, until
from tests.support.share_page import choose_hospital, share_now

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]

DAY_S = 86_400
GRANT = ("consent", "grant", "--patient", "pia", "--purpose", "TREAT", "--to", "south")
EXCLUDE = ("consent", "exclude", "--patient", "pia", "--to", "east", "--until", "90d")


@pytest.fixture
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with clocked_network(tmp_path_factory.mktemp("outage")) as running:
        yield running


def address(network: RunningNetwork) -> str:
    return next(node["pages"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")


def standing(network: RunningNetwork) -> list[tuple[str, list[str], str]]:
    consents = network.ask("consent", "list", "--patient", "pia", "--node", "north")["consents"]
    return sorted((each["kind"], hospitals(each["provision"]), each["status"]) for each in consents)


def hospitals(provision: dict[str, list[str]]) -> list[str]:
    return sorted({name.partition("/")[0] for name in (*provision["members"], *provision["roles"])})


def test_a_delegates_take_back_counts_a_day_later_and_their_grant_is_asked_about(network: RunningNetwork) -> None:
    network.ask(*GRANT, "--node", "north")
    network.ask("key", "new", "kim", "--no-passphrase")
    network.ask("patient", "register", "--as", "kim", "--node", "north")
    scope = ("--scope", "consent", "--until", "365d")
    network.ask("patient", "delegate", "--to", "kim", *scope, "--as", "pia", "--node", "north")
    page = address(network)
    with browsing() as phone:
        sign_in(phone, page, network, "kim")
        phone.open(page + "#acting")
        phone.press(".act-for")
        phone.press("[data-party=south]")
        phone.see(".stop-now")
        phone.connect(is_connected=False)
        phone.press(".stop-now")
        phone.see("#waiting", "Not yet in force")
        phone.leave()
        phone.connect(is_connected=True)
        let_pass(network, DAY_S + 3600)
        phone.open(page)
        phone.see("#said", "is now done")
        assert standing(network) == [("consent", ["south"], "revoked")]

        phone.see("#acts")
        phone.press("#let-in")
        choose_hospital(phone, "West Hospital")
        phone.see("#next")
        phone.connect(is_connected=False)
        share_now(phone)
        phone.see("#waiting", "Not yet in force")
        phone.leave()
        phone.connect(is_connected=True)
        let_pass(network, 2 * (DAY_S + 3600))
        phone.open(page)
        phone.see("#waiting", "Do you still want it?")
        assert len(standing(network)) == 1
        phone.press(".sign-again")
        phone.see("#can-read", "West Hospital")

    assert standing(network) == [("consent", ["south"], "revoked"), ("consent", ["west"], "active")]


def test_commands_carry_out_what_expired_while_the_nodes_were_away(network: RunningNetwork) -> None:
    from_home = ("--node", address(network).replace("//", "//pia@"), "--wallet", str(network.folder / "wallet"))
    consent = network.ask(*GRANT, *from_home)["consent"]
    for name in ("east", "west"):
        network.run("testnet", "kill", name)
    late = [network.run(*EXCLUDE, *from_home, "--timeout", "3") for _ in range(2)]
    network.run("testnet", "down")
    late.append(network.run("consent", "revoke", consent, "--as", "pia", *from_home))
    assert all("not yet in force" in each.stderr for each in late)
    for name in network.names:
        set_clock(network, name, DAY_S)
    network.run("testnet", "up")
    let_pass(network, DAY_S)

    as_another = [each.replace("//pia@", "//ben@") for each in from_home]
    assert network.run("outbox", "send", *as_another).returncode == 7
    until(lambda: network.run("outbox", "send", *from_home).returncode == 0)

    assert standing(network) == [("consent", ["south"], "revoked"), ("exclusion", ["east"], "active")]
