"""People, their keys and who acts for them in the block of the vectors, and what the ledger says of each call."""

from vector_primitives import derived_id, sealing_public, signing_key
from vector_studies import Said
from vector_transactions import BLOCK_TIME_MS, PATIENT, PHYSICIAN, SECOND, SERVICE, STRANGER, make

OTHER_KEY = signing_key("patient anna, anew")
ROTATE_KEY = make(
    "replace a patient's keys",
    "north",
    [PATIENT, OTHER_KEY],
    "identity.rotate_key",
    [sealing_public("patient anna, anew/sealing")],
)
DELEGATE = make(
    "let somebody act for a patient",
    "north",
    [PATIENT],
    "identity.delegate",
    [STRANGER.public, ["consent", "read"], 1_798_761_600],
)
END_DELEGATION = make(
    "end a delegation", "north", [PATIENT], "identity.end_delegation", [PATIENT.public, STRANGER.public]
)
SET_RECOVERY = make(
    "choose who recovers a key",
    "north",
    [PATIENT],
    "identity.set_recovery",
    [[STRANGER.public, PHYSICIAN.public]],
)
NEW_KEY = signing_key("patient anna, recovered")
START_RECOVERY = make(
    "start a recovery", "south", [PHYSICIAN], "identity.start_recovery", [PATIENT.public, NEW_KEY.public]
)
CONFIRM_RECOVERY = make(
    "confirm a recovery", "east", [STRANGER], "identity.confirm_recovery", [PATIENT.public, NEW_KEY.public]
)
OBJECT_TO_RECOVERY = make("object to a recovery", "north", [PATIENT], "identity.object_to_recovery", [])
FINISH_RECOVERY = make(
    "finish a recovery",
    "west",
    [NEW_KEY, SERVICE["west"]],
    "identity.finish_recovery",
    [PATIENT.public, sealing_public("patient anna, recovered/sealing")],
)
TEAM = [PHYSICIAN.public, SECOND.public]
TEAM_CHANGE = ([STRANGER.public], [SECOND.public])
FORM_TEAM = make(
    "form a care team",
    "north",
    [PATIENT],
    "consent.change_care_team",
    [None, TEAM, [], None],
)
CARE_TEAM = derived_id(FORM_TEAM.id, 0)
CHANGE_TEAM = make(
    "let somebody into a care team and take somebody out, for the patient",
    "east",
    [STRANGER],
    "consent.change_care_team",
    [CARE_TEAM, *TEAM_CHANGE, PATIENT.public],
)

ANNA = PATIENT.public
URGENT: list[Said] = [
    (ROTATE_KEY, "ok", [["identity.key_rotated", ANNA, "north"]]),
    (END_DELEGATION, "ok", [["delegation.ended", ANNA, STRANGER.public, ANNA]]),
    (OBJECT_TO_RECOVERY, "ok", [["recovery.ended", ANNA]]),
    (FORM_TEAM, "ok", [["consent.care_team_changed", CARE_TEAM, ANNA, TEAM, [], None]]),
    (CHANGE_TEAM, "ok", [["consent.care_team_changed", CARE_TEAM, ANNA, *TEAM_CHANGE, STRANGER.public]]),
]
ORDINARY: list[Said] = [
    (DELEGATE, "ok", [["delegation.made", ANNA, STRANGER.public, ["consent", "read"], 1_798_761_600]]),
    (SET_RECOVERY, "ok", [["recovery.chosen", ANNA]]),
    (START_RECOVERY, "ok", [["recovery.started", ANNA, PHYSICIAN.public, NEW_KEY.public]]),
    (CONFIRM_RECOVERY, "ok", [["recovery.confirmed", ANNA, STRANGER.public, BLOCK_TIME_MS + 604_800_000]]),
    (FINISH_RECOVERY, "ok", [["recovery.ended", ANNA], ["identity.key_rotated", ANNA, "north"]]),
]
