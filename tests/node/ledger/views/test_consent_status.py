"""A consent is dormant exactly while the ledger would refuse all of its recipients."""

import pytest

from caretrace.protocol.people import RevokePractitioner
from node.ledger.views.consent import show_consent
from tests.support.provisions import provision
from tests.support.research_ledger import Cohorts
from tests.support.small_ledger import service


def revoke(story, practitioner):
    story.do("identity.revoke_practitioner", RevokePractitioner(practitioner.key), [service("south")], "south")


def dormancy(story, consent):
    shown = show_consent(story.ledger.state, consent, story.time_s)
    assert shown.status == "active"
    return shown.dormant, [each.reason for each in shown.dormant_for]


STUDY_CHANGES = {
    "withdrawn": Cohorts.withdraw,
    "study-closed": Cohorts.stop,
    "new-version": Cohorts.state_study,
    "no-leader": lambda story, _: revoke(story, story.ren),
    "used-up": Cohorts.read_for,
}


@pytest.mark.parametrize("reason", STUDY_CHANGES)
def test_a_consent_says_why_its_study_cannot_read(reason):
    story = Cohorts()
    study = story.approved()
    consent = story.grant(provision(studies=(study,), purposes=("HRESCH",)), uses=2)
    assert (story.read_for(study).code, dormancy(story, consent)) == ("ok", (False, []))

    STUDY_CHANGES[reason](story, study)

    assert dormancy(story, consent) == (True, [reason])
    assert story.read_for(study).code != "ok"


def test_a_consent_is_dormant_only_when_its_last_recipient_is_revoked():
    story = Cohorts()
    consent = story.grant(provision(practitioners=(story.ben.key, story.ren.key), purposes=("TREAT",)))

    revoke(story, story.ren)
    assert (dormancy(story, consent), story.request().code) == ((False, ["revoked"]), "ok")

    revoke(story, story.ben)
    assert dormancy(story, consent) == (True, ["revoked", "revoked"])
