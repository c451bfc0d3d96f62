"""What Sharing tells a patient with two charts is what her physician really gets."""

import random
from datetime import UTC, datetime, timedelta

import pytest

from caretrace import CareTraceError, Client, Wallet
from caretrace.client.http import Json
from tests.support.browser import browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import check
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.running_network import lapsed, running_network, until
from tests.support.second_chart import add_second_chart
from tests.support.share_page import share_now

pytestmark = pytest.mark.cluster
NORTH = ("--node", "north")
SOUTH = ("--node", "south")
HOSPITALS = ("North", "East")
KINDS = {
    "laboratory": "laboratory results",
    "medication": "medicines",
    "document": "documents",
    "imaging": "scans with their reports",
    "genetics": "genetic results",
}
PRESETS = {
    "Everything except genetic": {"laboratory", "medication", "document", "imaging"},
    "Tick all except letters": {"laboratory", "medication", "imaging"},
    "Everything": set(KINDS),
}
SHOWN_TEXTS = """return [...document.querySelectorAll(arguments[0])]
    .filter((element) => element.checkVisibility()).map((element) => element.innerText)"""

# Transactions with a grant get through only after the page has fetched the receipt of another one.
DELAY_GRANTS = """const send = window.fetch;
    const { promise: overtaken, resolve } = Promise.withResolvers();
    window.fetch = async (path, options) => {
        if ((await new Response(options?.body).text()).includes('consent.grant')) await overtaken;
        const response = await send(path, options);
        if (String(path).includes('/receipt')) setTimeout(resolve, 2000);
        return response;
    }"""


def in_both_charts(kinds):
    return {(hospital, kind) for hospital in HOSPITALS for kind in kinds}


def promised_by(text):
    """The records that the sentences of one consent promise, as a patient reads them."""
    sentence = text.rpartition("Can read\n")[2].splitlines()[0]
    if "all your records" in sentence.lower():
        kinds = set(KINDS)
    elif "Except\nGenetic results" in text:
        kinds = set(KINDS) - {"genetics"}
    else:
        kinds = {kind for kind, name in KINDS.items() if name in sentence}
    only = [hospital for hospital in HOSPITALS if f"Only for your records at {hospital}" in text]
    return {(hospital, kind) for hospital in only or HOSPITALS for kind in kinds}


class Town:
    """Pia has a record of each kind at north and at east. Ben is a physician at south."""

    def __init__(self, network):
        self.network = network
        network.enrol()
        keys = [str(network.folder / "cold" / f"{name}-organisation.key") for name in ("north", "south", "east")]
        proposal = network.ask("members", "propose", "treatment-ground", "--key", keys[0], *NORTH)["proposal"]
        for key in keys[1:]:
            network.ask("members", "vote", proposal, "--key", key, *NORTH)
        self.ben = network.ask("key", "show", "ben")["did"]
        self.charts = {"North": network.ask("key", "show", "pia")["did"], "East": add_second_chart(network)}
        self.pia = self.client("north", "pia")
        self.reader = self.client("south", "ben")
        self.records = {}
        for hospital, kind in sorted(in_both_charts(KINDS)):
            records = self.client(hospital.lower(), "pia").records
            self.records[hospital, kind] = records.add(kind.encode(), patient=self.charts[hospital], category=kind).id

    def client(self, node, signer):
        return Client(str(self.network.place(node).home), Wallet(self.network.folder / "wallet"), signer=signer)

    def read_by_ben(self):
        self.network.settle()
        readings = self.reader.records.read_many(self.records.values(), purpose="TREAT")
        # East refuses with the second code for an exclusion that she has made in her first chart.
        assert {error.code for error in readings.failed.values()} <= {"consent.denied", "record.in_doubt"}
        return {name for name, record in self.records.items() if record not in readings.failed}

    def await_outdated_copies(self):
        """East revokes the copies that her own pages have left. For that moment, its chart is outside her account."""

        def are_revoked():
            own = self.network.node("north").get("/v1/patient-files/own", Json, patient=self.charts["North"])
            return [chart["to_revoke"] for chart in own["activated"]] == [[]]

        until(are_revoked)

    def request(self, hospital, kinds):
        scope = [f"--category={kind}" for kind in kinds]
        reason = ("--purpose", "TREAT", "--until", "14d", "--words", "For Monday")
        self.network.ask("access", "ask", "--patient", self.charts[hospital], *scope, *reason, "--as", "ben", *SOUTH)


class Errands:
    """What Pia does on her phone, and what happens around her."""

    def __init__(self, town, phone):
        self.town = town
        self.phone = phone
        self.row = f"[data-party='{town.ben}']"

    def open(self, page):
        self.town.network.settle()
        self.phone.run("document.querySelector('h1')?.remove()")
        self.phone.run("history.pushState(null, '', arguments[0]); dispatchEvent(new PopStateEvent('popstate'))", page)
        self.phone.see("h1")

    def texts(self, selector):
        return self.phone.run(SHOWN_TEXTS, selector)

    def open_row(self, party=None):
        self.open(f"#allowed/{party or self.town.ben}")

    def promised(self):
        """What the opened row promises."""
        if self.texts("[data-treatment]"):
            return in_both_charts(KINDS)
        return self.consented()

    def consented(self):
        return set().union(*map(promised_by, self.texts("[data-recipient] [data-consent]")))

    def check_promises(self):
        """Ben's opened row, with the rows that it leads to, promises what he gets. The list agrees."""
        read = self.town.read_by_ben()
        self.open_row()
        promised = self.promised()
        is_out = any(each in self.phone.see("h1") for each in ("no longer has access", "has no access"))
        assert bool(is_out or self.texts(".unblock-now")) == (not read)
        if self.texts("#through"):
            self.phone.press("#through [data-party=south]")
            self.phone.see("h1", "South Hospital")
            self.phone.see("[data-treatment], [data-recipient=south]")
            promised |= self.promised()
        assert promised == read, self.phone.see("main")
        self.open("#allowed")
        assert len(self.texts(self.row)) <= 1
        assert not self.texts(f"{'#cannot-read' if read else '#can-read'} {self.row}")

    def choose(self, what):
        if what == "Everything":
            self.phone.press("[name=what][value='']")
            return PRESETS[what]
        self.phone.press("[name=what][value=some]")
        if isinstance(what, str):
            self.phone.press("#grant :is(.choice, button)", what)
            return PRESETS[what]
        while self.texts("[name=kinds]:checked"):
            self.phone.press("[name=kinds]:checked")
        for kind in what:
            self.phone.press(f"[name=kinds][value={kind}]")
        return set(what)

    def allow(self):
        self.phone.press("#share-now")
        self.phone.see("main[data-page=allowed] #said:not(.wrong)")

    def share(self, what, recipient=None):
        recipient = recipient or self.town.ben
        self.open_row(recipient)
        if self.texts(".change"):
            self.phone.press(".change")
        else:
            self.open(f"#let-in/{recipient}")
        chosen = in_both_charts(self.choose(what))
        self.phone.press("#next")
        assert promised_by(self.phone.see("[data-draft]")) == chosen
        self.allow()
        assert self.texts(".unblock-now") or self.consented() == chosen

    def approve(self, hospital, kinds):
        self.open_row()
        before = self.consented()
        self.town.request(hospital, kinds)
        self.open("#allowed")
        self.phone.press(".request .yes")
        self.phone.see("#said", "Allowed")
        self.open_row()
        assert self.texts(".unblock-now") or self.consented() >= before | {(hospital, kind) for kind in kinds}

    def stop(self, recipient=None):
        self.open_row(recipient)
        if self.texts(".stop-now"):
            self.press_stop()

    def press_stop(self):
        self.phone.press(".stop-now")
        self.phone.see("main:not([aria-busy], :has([data-recipient])) #said")
        if "Sharing stopped" in self.phone.see("#said"):
            assert self.town.read_by_ben() == set()

    def toggle_block(self):
        self.open_row()
        if self.texts(".unblock-now"):
            self.phone.press(".unblock-now")
            self.phone.see("#said", "Unblocked")
            return
        if self.texts(".instead"):
            self.phone.press(".instead summary")
        if self.texts(".block-now"):
            self.phone.press(".block-now")
            self.phone.see("#said", "Blocked")
        else:
            self.town.pia.consents.exclude(to="ben")

    def toggle_stay(self):
        self.open_row("south")
        command = ("end",) if self.texts("[data-treatment]") else ("declare", "--reason", "inpatient", "--until", "7d")
        for chart in self.town.charts.values():
            self.town.network.ask("treatment", *command, "--patient", chart, *SOUTH)

    def let_a_consent_expire(self):
        def grant(end_s):
            try:
                return self.town.pia.consents.grant(
                    to="ben", purposes="TREAT", until=datetime.fromtimestamp(end_s, UTC)
                )
            except CareTraceError as error:
                if error.code != "consent.period_over":
                    raise
                return None

        self.open_row()
        before = self.consented()
        lapsed(grant)
        self.open_row()
        assert self.consented() == before, "also before the next block"

    def end_everything(self):
        self.open("#allowed")
        listed = self.phone.see("main")
        if "Says it treats you" in listed:
            self.toggle_stay()
        if "Blocked" in listed:
            self.toggle_block()
        for recipient in (self.town.ben, "south"):
            self.stop(recipient)


@pytest.fixture(scope="module")
def signed_in(tmp_path_factory):
    with running_network(tmp_path_factory.mktemp("t") / "net", is_one_story=True) as network, browsing() as phone:
        town = Town(network)
        sign_in(phone, network.place("north").web, network, "pia")
        yield Errands(town, phone)


@pytest.fixture
def pia(signed_in):
    signed_in.town.await_outdated_copies()
    signed_in.end_everything()
    return signed_in


@pytest.mark.long
def test_one_stop_ends_what_she_has_shared_and_approved_in_both_charts(pia):
    pia.share("Everything except genetic")
    pia.share("Everything except genetic")  # The same provision again must keep its copy.
    pia.approve("East", ["genetics"])
    pia.check_promises()
    check(pia.phone)
    pia.open("#home")
    pia.phone.press("#readers")
    pia.phone.press(pia.row)
    pia.phone.see(".last-read", ":")
    check(pia.phone)
    pia.town.pia.consents.grant(to="ben", purposes="TREAT")  # On another device.

    pia.press_stop()  # The third tap from Home.

    pia.phone.see("#said", "Sharing stopped")
    pia.phone.see("#stopped", "You ended it")
    check(pia.phone)


@pytest.mark.long
@pytest.mark.seeds(3)
def test_after_each_step_the_pages_promise_what_the_physician_gets(pia, seed):
    draw = random.Random(seed)

    def kinds():
        return draw.sample(sorted(KINDS), draw.randint(1, 3))

    steps = 2 * [
        lambda: pia.share(kinds()),
        lambda: pia.share(draw.choice(sorted(PRESETS))),
        lambda: pia.approve(draw.choice(HOSPITALS), kinds()),
        pia.stop,
        pia.toggle_block,
        pia.toggle_stay,
    ]
    steps += [lambda: pia.share(kinds(), "south"), lambda: pia.stop("south"), pia.let_a_consent_expire]
    draw.shuffle(steps)
    for step in steps:
        step()
        pia.check_promises()


@pytest.mark.long
def test_stop_also_ends_a_grant_that_still_waits_in_the_outbox(pia):
    pia.share(["medication"])
    pia.phone.press(".change")
    pia.choose("Everything")
    pia.phone.run(DELAY_GRANTS)
    share_now(pia.phone)
    pia.phone.see("#waiting", "Not yet in force")
    pia.open_row()

    pia.phone.press(".stop-now")

    until(lambda: not pia.phone.outbox() and not pia.texts("[data-recipient]"))
    assert pia.town.read_by_ben() == set()


@pytest.mark.long
def test_a_delegates_change_warns_of_other_charts_and_her_card_shows_the_loss(pia):
    network = pia.town.network
    network.ask("key", "new", "kim", "--no-passphrase")
    network.ask("patient", "register", "--as", "kim", *NORTH)
    network.ask("patient", "delegate", "--to", "kim", "--scope", "consent", "--until", "7d", "--as", "pia", *NORTH)
    pia.share("Everything")
    with browsing() as phone:
        sign_in(phone, network.place("north").web, network, "kim")
        kim = Errands(pia.town, phone)
        kim.open("#acting")
        phone.press(".act-for")
        phone.press(kim.row)
        phone.press(".change")
        kim.choose(["laboratory"])
        phone.press("#next")
        phone.see("#preview", "they lose access there")
        kim.allow()
        assert pia.town.read_by_ben() == {("North", "laboratory")}
        pia.town.await_outdated_copies()
        pia.check_promises()

        kim.stop()
        phone.see("h1", "can read this health record only in an emergency")
        phone.see("#said", "These consents have ended")
    pia.check_promises()


@pytest.mark.long
def test_she_changes_and_stops_while_the_hospital_of_her_second_chart_is_down(pia):
    pia.share("Everything")
    pia.town.network.kill("east")
    pia.share(["medication"])
    pia.phone.press(".stop-now")
    pia.phone.see("#said", "Sharing stopped")
    pia.town.network.start("east")

    assert pia.town.read_by_ben() == set()


@pytest.mark.long
def test_a_change_keeps_an_excepted_topic_and_a_request_says_that_it_opens_it(pia):
    town, phone = pia.town, pia.phone
    private = town.pia.records.add(b"reactive", patient="pia", category="laboratory", sensitivities="HIV")
    town.pia.consents.grant(to="ben", purposes="TREAT", excepting="HIV")
    town.request("North", ["laboratory"])
    pia.open("#allowed")
    phone.see(".request .opens", "HIV")
    phone.press(".request .yes")
    phone.see("#said", "Allowed")
    town.network.settle()
    assert town.reader.records.read(private, purpose="TREAT").content == b"reactive"

    phone.press(pia.row)
    phone.press(".change")
    pia.choose(["laboratory"])
    phone.press(".choice", "Until a date")
    last_day = datetime.now().astimezone().date() + timedelta(days=3)
    phone.write("[name=until]", f"{last_day:%m%d%Y}")
    phone.press("#next")
    assert "HIV" in phone.see("#preview", "They lose access to your records at East Hospital")
    pia.allow()

    assert town.read_by_ben() == {("North", "laboratory")}
    assert list(town.reader.records.read_many([private], purpose="TREAT").failed) == [private.id]
    assert f"{town.pia.consents.of_patient()[0].until.astimezone():%F %T}" == f"{last_day} 23:59:59"
