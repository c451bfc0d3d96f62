"""Research in the block of the vectors: a transaction of every method, and beside it what the ledger says of it."""

from typing import Any

from vector_primitives import derived_id, named_bytes, sha256, signing_key
from vector_transactions import ORGANISATION, PATIENT, RECORD, SERVICE, Made, make

Said = tuple[Made, str, list[Any]]

RESEARCHER = signing_key("researcher dahl")
BOARD = signing_key("ethics board")
PROTOCOL = sha256(b"the protocol")
TERMS = [
    "DUO:0000007",
    ["MONDO:0005148"],
    ["DUO:0000018"],
    ["laboratory", "condition"],
    1_767_225_600,
    1_798_761_600,
    PROTOCOL,
]
RULE = [
    "DUO:0000006",
    [],
    ["DUO:0000021", "DUO:0000045"],
    ["laboratory", "condition"],
    ["south"],
    [],
    [],
    1_798_761_600,
]

REGISTER = make("state a study", "south", [RESEARCHER], "study.register", [None, TERMS])
STUDY = derived_id(REGISTER.id, 0)
RENEW = make("state its second version", "south", [RESEARCHER], "study.register", [STUDY, TERMS])
APPROVE = make("approve a study", "east", [BOARD], "study.approve", [STUDY, 1, PROTOCOL])
STOP = make("stop a study", "east", [BOARD], "study.stop", [STUDY])
ENROL = make("enrol a portion", "south", [SERVICE["south"]], "study.enrol", [STUDY, 0])
WITHDRAW = make("withdraw from a study", "north", [PATIENT], "study.withdraw", [STUDY])
PULL = make("pull a cohort", "south", [RESEARCHER], "study.pull", [STUDY, 0])
RETURN = make(
    "return results",
    "south",
    [RESEARCHER],
    "study.return_results",
    [STUDY, PATIENT.public, sha256(b"the results"), named_bytes("sealed place", 24)],
)
SET_RULE = make("set a research rule", "north", [PATIENT], "consent.set_research_rule", [RULE])
END_RULE = make("end a research rule", "north", [PATIENT], "consent.set_research_rule", [None])
REQUEST = make("ask for a record for a study", "south", [RESEARCHER], "access.request_for_study", [RECORD, STUDY])
PROPOSE_BOARD = make(
    "propose an ethics board",
    "north",
    [ORGANISATION["north"]],
    "network.propose",
    [["appoint", "east", BOARD.public, "ethics"], None],
)
PROPOSE_NO_BOARD = make(
    "propose that it is none any more",
    "south",
    [ORGANISATION["south"]],
    "network.propose",
    [["appoint", "east", BOARD.public, None], None],
)

DEMANDED = ["DUO:0000021", "DUO:0000045"]
PERMIT = [derived_id(REQUEST.id, 0), RECORD, PATIENT.public, RESEARCHER.public, "south", "north", "HRESCH"]

URGENT: list[Said] = [
    (SET_RULE, "ok", [["research.rule_set", PATIENT.public, "DUO:0000006", DEMANDED, [STUDY], []]]),
    (STOP, "ok", [["study.stopped", STUDY, BOARD.public, "east"]]),
    (WITHDRAW, "ok", [["study.withdrawn", STUDY, PATIENT.public]]),
    (END_RULE, "ok", [["research.rule_ended", PATIENT.public, [STUDY]]]),
]
ORDINARY: list[Said] = [
    (REGISTER, "ok", [["study.registered", STUDY, RESEARCHER.public, "south", 1, PROTOCOL]]),
    (RENEW, "ok", [["study.registered", STUDY, RESEARCHER.public, "south", 2, PROTOCOL]]),
    (APPROVE, "ok", [["study.approved", STUDY, BOARD.public, "east", 1, PROTOCOL]]),
    (ENROL, "ok", [["study.enrolled", STUDY, "south", 1, 0, [[PATIENT.public, "DUO:0000006", DEMANDED]]]]),
    (PULL, "ok", [["study.pulled", STUDY, RESEARCHER.public, "south", 1, 0, 1, [PATIENT.public]]]),
    (
        RETURN,
        "ok",
        [["study.results_returned", STUDY, PATIENT.public, RESEARCHER.public, "south", sha256(b"the results")]],
    ),
    (REQUEST, "ok", [["access.permitted", *PERMIT, None, STUDY, 1_767_226_200_250, None]]),
    (
        PROPOSE_BOARD,
        "ok",
        [
            ["proposal.made", derived_id(PROPOSE_BOARD.id, 0), "north", "appoint", "east"],
            ["practitioner.appointed", BOARD.public, "east", "ethics"],
        ],
    ),
    (
        PROPOSE_NO_BOARD,
        "ok",
        [
            ["proposal.made", derived_id(PROPOSE_NO_BOARD.id, 0), "south", "appoint", "east"],
            ["practitioner.appointed", BOARD.public, "east", None],
        ],
    ),
]

CHOICE = [
    named_bytes("commitment to a choice"),
    named_bytes("sealed choice", 24),
    [named_bytes("sealed secret") * 2 + named_bytes("its tag", 16)],
    [[STUDY, sha256(b"CARETRACE/study-lock/1", named_bytes("key of a lock"))]],
]
TICKET = [[named_bytes("key of a lock")], named_bytes("signature of a ticket") * 2]
POINTERS = [named_bytes(f"sealed place {number}", 24) for number in range(8)]
FROM_VERSION_3 = [
    make("set a sealed research rule", "north", [PATIENT], "consent.set_research_rule/2", [CHOICE]),
    make("withdraw by a seal", "north", [PATIENT], "study.withdraw/2", [CHOICE]),
    make(
        "ask for a record with a ticket", "south", [RESEARCHER], "access.request_for_study/2", [RECORD, STUDY, TICKET]
    ),
    make("count participants", "north", [SERVICE["north"]], "study.count", [STUDY, 1, 2, 7]),
    make(
        "return results without names",
        "south",
        [RESEARCHER],
        "study.return_results/2",
        [STUDY, sha256(b"the results"), POINTERS],
    ),
]
PLAN = [[["icd10:E11*", "sct:44054006"], ["age:40-79"]], "shifted", False]
FROM_VERSION_4 = [
    make("state a study with a plan", "south", [RESEARCHER], "study.register/2", [None, TERMS, PLAN]),
    make("admit to an export", "north", [SERVICE["north"]], "study.admit", [STUDY, [[PATIENT.public, TICKET]]]),
]
FROM_VERSION_7 = [
    make("amend a study", "south", [RESEARCHER], "study.amend", [STUDY, TERMS, PLAN, False]),
    make("reinstate a researcher", "south", [SERVICE["south"]], "identity.reinstate_practitioner", [RESEARCHER.public]),
]
FROM_VERSION_8 = [
    make(
        "link a researcher to a former DID",
        "south",
        [SERVICE["south"]],
        "identity.set_former_dids",
        [RESEARCHER.public, [bytes(range(32))]],
    ),
]
EVENTS_OF_VERSION_3 = [
    ["research.rule_sealed", PATIENT.public, [STUDY]],
    ["research.withdrawal_sealed", PATIENT.public, []],
    ["study.counted", STUDY, "north", 1],
    ["study.results_sealed", STUDY, RESEARCHER.public, "south", sha256(b"the results")],
]
