"""Calls of later protocol versions about patients' rights. No block of the vectors holds them: it follows version 0."""

from vector_genesis import CHAIN_ID
from vector_primitives import derived_id, named_bytes, sealing_public, signing_key
from vector_transactions import GRANT, ORGANISATION, PATIENT, PHYSICIAN, RECORD, SERVICE, STRANGER, make

RELEASED = b"CARETRACE/release-to-patient/1" + CHAIN_ID + RECORD

WORDS = [[sealing_public("patient anna/sealing"), named_bytes("sealed reason", 32) * 17 + bytes(16)]]
CALLS = [
    make("ask for a correction", "north", [PATIENT], "record.request_correction", [RECORD, WORDS]),
    make("refuse a correction", "north", [SERVICE["north"]], "record.refuse_correction", [RECORD, WORDS]),
    make(
        "appoint a guardian",
        "south",
        [SERVICE["north"], SERVICE["south"]],
        "identity.appoint_guardian",
        [PATIENT.public, STRANGER.public, ["read", "consent"], 1_798_761_600],
    ),
    make(
        "end a guardianship",
        "north",
        [SERVICE["north"]],
        "identity.end_guardianship",
        [PATIENT.public, STRANGER.public],
    ),
    make(
        "release a record to its patient",
        "north",
        [SERVICE["north"]],
        "record.released",
        [RECORD, PHYSICIAN.public, PHYSICIAN.sign(RELEASED)],
    ),
    make("note who saw a list", "south", [SERVICE["south"]], "access.listed", [PATIENT.public, PHYSICIAN.public]),
]
SEAL_LOG = make("seal an access log", "north", [SERVICE["north"]], "log.seal", [7, named_bytes("root of a log")])
OFFICERS = [signing_key(f"officer {name}") for name in ("ann", "bob", "cem")]
TWO_OF_THREE = [[officer.public for officer in OFFICERS], 2]
OF_OFFICERS = [
    make("appoint three officers", "north", [ORGANISATION["north"], *OFFICERS], "network.set_officers", [TWO_OF_THREE]),
    make(
        "propose officers for a member whose key is lost",
        "north",
        OFFICERS[1:],
        "network.propose/2",
        [["officers", "west", [[STRANGER.public], 1], False], None],
    ),
    make("take a validator's seat", "south", [SERVICE["south"]], "network.take_seat", []),
]
ASK = make(
    "ask for a consent",
    "south",
    [PHYSICIAN],
    "access.ask",
    [PATIENT.public, "TREAT", ["laboratory"], 1_798_761_600, WORDS, None],
)
ASKED = derived_id(ASK.id, 0)
FROM_VERSION_2 = [
    ASK,
    make("grant what was asked for", "north", [PATIENT], "consent.answer", [ASKED, GRANT.arguments]),
    make("decline a request", "north", [PATIENT], "consent.answer", [ASKED, None]),
]
STOPS = [
    make("grant after a block", "north", [PATIENT], "consent.grant/2", [*GRANT.arguments, 7]),
    make("answer after a block", "north", [PATIENT], "consent.answer/2", [ASKED, GRANT.arguments, 7]),
    make("stop sharing with a physician", "north", [PATIENT], "consent.stop", [PHYSICIAN.public, None, None]),
    make("stop a role, as a delegate", "north", [STRANGER], "consent.stop", [None, "south/nurse", PATIENT.public]),
]
