"""How the entries of an access log are masked, checked and listed (docs/spec/access-log.md)."""

from hashlib import sha256
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caretrace.merkle.state_tree import bucket_index
from caretrace.protocol.codec import encode
from caretrace.protocol.own_log import LogSealed
from caretrace.protocol.receipt import ReceiptError, StateEntry, StateProof
from node.hospital.access_log.entries import (
    Closing,
    DigestText,
    Line,
    LogEntryMasker,
    LogMismatchError,
    LogPage,
    Seal,
    SealedLines,
    build_checkpoint_tree,
    build_entry_proof,
    daily_tree_key,
    daily_tree_value,
    flag_mistaken_entries,
    group_by_person_and_day,
    hash_key_and_value,
    hourly_tree_key,
    hourly_tree_value,
    is_external_source,
    repeated_read_entry,
    stated_employer,
    to_access_item,
    verify_entry_proof,
    verify_log_pages,
)
from tests.support.tables import table

SECRET = b"s" * 32
OFFICES = "caretrace-offices"
LINE = Line(
    time_ms=0, who="u17", name="Ben Osei", act="read", what="chart", purpose="TREAT", outcome="ok", source="ehr"
)
REPEATED = repeated_read_entry(0, "did:key:ben", b"r" * 32, b"a" * 32, "TREAT")


def masker():
    return LogEntryMasker(b"k" * 32, "urn:north|17", SECRET)


@table("name, text", {"with a name": ("Ben Osei", "Ben Osei"), "without": ("", "u17")})
def test_digests_replace_the_person_and_add_the_patient(name, text):
    mask = masker()

    masked = mask(replace(LINE, name=name))

    assert masked.who == sha256(mask.people[masked.who].salt + text.encode()).hexdigest()
    assert masked.name == sha256(mask.patient.salt + b"urn:north|17").hexdigest()


def test_a_repeated_opening_is_checkpointed_as_it_is():
    assert masker()(REPEATED) == REPEATED


@pytest.mark.parametrize(("source", "is_external"), [("ehr", True), ("caretrace", False), (OFFICES, False)])
def test_only_the_hospitals_systems_count_for_the_period_of_a_log(source, is_external):
    assert is_external_source(source) is is_external


# --- Checking a patient's entries -------------------------------------------------------------------------------------


def tree_of(key, value):
    """Return the root of a small tree with at most one value, and the proof for its key."""
    hashed = [] if value is None else [hash_key_and_value(key, value)]
    tree = build_checkpoint_tree(hashed, 1)
    families = tree.families_of(bucket_index(sha256(key).digest(), 1))
    return tree.root, encode(StateProof(tuple(StateEntry(*each) for each in hashed), families))


def on_ledger(seal, code="ok"):
    return replace(seal, receipt=f"{code} {seal.number} {seal.root.hex()}".encode())


def verify(receipt):
    """Checkpoint 1 has the time 1,000 ms, and so on."""
    if not receipt:
        raise ReceiptError("it is empty")
    code, number, root = receipt.decode().split()
    outcome = SimpleNamespace(code=code, events=(LogSealed("north", int(number), bytes.fromhex(root)),))
    return SimpleNamespace(outcome=outcome, header=SimpleNamespace(time_ms=1000 * int(number)))


def checkpointed(number, previous, line=LINE):
    root, proof = tree_of(hourly_tree_key(SECRET, number), hourly_tree_value(SECRET, number, [line], previous))
    return SealedLines(on_ledger(Seal(number, root, None)), (line,), previous, proof)


def closing(number, newest):
    root, proof = tree_of(daily_tree_key(SECRET, number), None if newest is None else daily_tree_value(newest))
    return Closing(on_ledger(Seal(number, bytes(32), root)), newest, proof)


def kept_from(number):
    return on_ledger(Seal(number, bytes(32), None))


def checked(**fields):
    """Return the verified checkpoints, and until and since when the list is complete; None if it is refused."""
    try:
        log = verify_log_pages([LogPage(**{"member": "north", "secret": SECRET} | fields)], verify)
    except LogMismatchError:
        return None
    return [each.seal.number for each in log.checkpointed], log.closed_ms, log.kept_ms


FIRST, THIRD, FIFTH = checkpointed(1, None), checkpointed(3, 1), checkpointed(5, 3)
ALL = (FIFTH, THIRD, FIRST)


@table(
    "page, result",
    {
        "all checkpoints": ({"sealed": ALL}, ([5, 3, 1], None, None)),
        "one is left out": ({"sealed": (FIFTH, FIRST)}, None),
        "the oldest is left out": ({"sealed": (FIFTH, THIRD)}, None),
        "it was deleted for its age": ({"sealed": (FIFTH, THIRD), "kept_from": kept_from(2)}, ([5, 3], None, 2000)),
        "it is the oldest that was kept": ({"sealed": (FIFTH, THIRD), "kept_from": kept_from(1)}, None),
        "only those of other patients were deleted": (
            {"sealed": ALL, "kept_from": kept_from(1)},
            ([5, 3, 1], None, 1000),
        ),
        "an entry was changed": ({"sealed": (replace(FIRST, lines=(replace(LINE, who="u18"),)),)}, None),
        "another member has made the checkpoint": ({"sealed": ALL, "member": "south"}, None),
        "the ledger has refused it": ({"sealed": (replace(FIRST, seal=on_ledger(FIRST.seal, "log.number")),)}, None),
        "it has no receipt": ({"sealed": (replace(FIRST, seal=replace(FIRST.seal, receipt=None)),)}, None),
        "the log does not know the patient": ({"secret": None, "closing": closing(6, None)}, ([], None, None)),
        "it has entries all the same": ({"secret": None, "sealed": ALL}, None),
        "a closing checkpoint names the newest": ({"sealed": ALL, "closing": closing(6, 5)}, ([5, 3, 1], 6000, None)),
        "it names itself": ({"sealed": ALL, "closing": closing(5, 5)}, ([5, 3, 1], 5000, None)),
        "newer entries follow it": ({"sealed": ALL, "closing": closing(4, 3)}, ([5, 3, 1], 4000, None)),
        "all entries follow it": ({"sealed": ALL, "closing": closing(0, None)}, ([5, 3, 1], 0, None)),
        "the one that it names is left out": ({"sealed": (THIRD, FIRST), "closing": closing(6, 5)}, None),
        "it is said to name an older one": (
            {"sealed": (THIRD, FIRST), "closing": replace(closing(6, 5), newest=3)},
            None,
        ),
        "a secret without entries proves nothing": ({"closing": closing(6, None)}, ([], None, None)),
    },
)
def test_a_list_is_verified_only_if_no_checkpointed_entry_is_changed_or_missing(page, result):
    assert checked(**page) == result


def test_a_closing_checkpoint_has_both_roots_on_the_ledger():
    hour, newest = b"h" * 32, b"n" * 32

    assert (Seal(1, hour, None).root, Seal(1, hour, newest).root) == (hour, sha256(b"\x01" + hour + newest).digest())


@table(
    "sealed, message",
    {
        "one is missing": ((THIRD,), "links to entries of checkpoint 1, but the list has no further entries"),
        "one is added": ((FIRST, FIRST), "links to no further entries, but the list has entries of checkpoint 1"),
    },
)
def test_a_mismatch_names_the_checkpoints(sealed, message):
    with pytest.raises(LogMismatchError, match=message):
        verify_log_pages([LogPage(member="north", secret=SECRET, sealed=sealed)], verify)


SOMEBODY_ELSE = DigestText(bytes(32), "Somebody Else")


def proof_of_entry(**changes):
    mask = masker()
    line = mask(LINE)
    proof = build_entry_proof("north", SECRET, checkpointed(3, 1, line), 0, mask.people[line.who], mask.patient)
    return replace(proof, **changes)


@table("changes", {"with the name": ({},), "the hospital withholds the name": ({"name": None},)})
def test_the_proof_of_one_entry_gives_the_time_of_its_checkpoint(changes):
    assert verify_entry_proof(proof_of_entry(**changes), verify) == 3000


@table(
    "changes",
    {
        "another name": ({"name": SOMEBODY_ELSE},),
        "another patient": ({"patient": SOMEBODY_ELSE},),
        "another salt": ({"salt": bytes(32)},),
        "another member": ({"member": "south"},),
    },
)
def test_a_changed_proof_of_one_entry_is_refused(changes):
    with pytest.raises(LogMismatchError):
        verify_entry_proof(proof_of_entry(**changes), verify)


# --- The one list -----------------------------------------------------------------------------------------------------


@table(
    "line, role, fields, without",
    {
        "of the EHR": (LINE, "nurse", {"origin": "ehr", "actor_role": "nurse", "purpose": "TREAT"}, "record"),
        "without role and purpose": (replace(LINE, purpose=""), "", {"actor_role": None, "purpose": None}, "record"),
        "another hospital's staff": (
            replace(LINE, source=OFFICES),
            "nurse, as staff of east",
            {"actor_role": "nurse", "actor_member": "east"},
            "record",
        ),
        "the own staff": (replace(LINE, source=OFFICES), "nurse", {"actor_role": "nurse"}, "actor_member"),
        "an EHR names no hospital": (LINE, "a, as staff of b", {"actor_role": "a, as staff of b"}, "actor_member"),
        "a repeated opening": (REPEATED, "", {"origin": "repeat", "record": REPEATED.what.split()[0]}, "what"),
    },
)
def test_the_fields_of_an_item(line, role, fields, without):
    item = to_access_item(line, None, "Ben Osei", role)

    assert item.items() >= fields.items()
    assert without not in item


def at(minutes):
    return f"2026-11-03T10:{minutes}.000Z"


def in_log(time="05:00", name="OSEI, Ben", role="", member="south", **changes):
    return to_access_item(replace(LINE, **changes), 1, name, role) | {"time": at(time), "member": member}


def on_the_ledger(**changes):
    read = {"origin": "ledger", "action": "read", "outcome": "ok", "served": True, "time": at("05:00")}
    return read | {"actor": "did:key:ben", "actor_name": "Dr Ben Osei", "member": "south", "transaction": "t"} | changes


READ = on_the_ledger()
REFUSAL = on_the_ledger(outcome="refused", served=None)
BLOCKED = {"act": "open-blocked", "purpose": "south", "source": OFFICES, "member": "north"}


def mark_of(item, **changes):
    marking = {"act": "mark-mistaken", "source": OFFICES, "what": "wrong file", "purpose": f"{item['line']} 2026-11-04"}
    return in_log(name="Officer", **marking | changes)


def rows_of(*items):
    return group_by_person_and_day(items, lambda time: time[:10])


@table(
    "read, item, joins",
    {
        "titles, order and case do not count": (READ, in_log(), True),
        "a query": (READ, in_log(act="query"), True),
        "five minutes later": (READ, in_log("10:00"), True),
        "more than that": (READ, in_log("10:01"), False),
        "another name": (READ, in_log(name="Ben Berg"), False),
        "another hospital": (READ, in_log(member="north"), False),
        "neither has a name": (on_the_ledger(actor_name=None), in_log(name=None), False),
        "a printout": (READ, in_log(act="print"), False),
        "a failed read": (READ, in_log(outcome="failed"), False),
        "a list of several patients": (READ, in_log(what="list of patients"), False),
        "an operator who gives the reader's name": (READ, in_log(role="operator"), False),
        "a repeated opening": (READ, in_log(source="caretrace") | {"actor_name": "Ben Osei"}, False),
        "a permit that was not served": (on_the_ledger(served=False), in_log(), False),
        "another action on the ledger": (on_the_ledger(action="emergency"), in_log(), False),
        "a refused opening, and its refusal": (REFUSAL, in_log(**BLOCKED), True),
        "the same for a reader without a name": (
            REFUSAL | {"actor_name": None},
            in_log(name="did:key:ben", **BLOCKED),
            True,
        ),
        "a refused opening, and a read": (READ, in_log(**BLOCKED), False),
        "a refused opening, and a permit": (on_the_ledger(served=False), in_log(**BLOCKED), False),
        "a refused opening, and a failed read in a log": (in_log(outcome="failed"), in_log(**BLOCKED), False),
        "a read, and a refusal": (REFUSAL, in_log(), False),
        "a failed read, and a refusal": (REFUSAL, in_log(outcome="failed"), False),
    },
)
def test_which_entry_of_a_log_joins_a_read_on_the_ledger(read, item, joins):
    listed = [each for row in rows_of(read, item) for each in row.entries]

    assert sorted(each.get("same_as", "") for each in listed) == ["", "t" if joins else ""]


def test_a_mistaken_entry_joins_no_read():
    assert len(rows_of(READ, in_log(), mark_of(in_log()))) == 2


@table(
    "items, rows",
    {
        "a read, and its entry in the log": ([READ, in_log()], [(None, 2)]),
        "one person under two MRNs": ([in_log(who="a"), in_log(who="b")], [(None, 2)]),
        "two people whose names are withheld": ([in_log(name=None), in_log(name=None, who="b")], 2 * [(None, 1)]),
        "two readers with one name": ([READ, on_the_ledger(actor="did:key:other")], 2 * [(None, 1)]),
        "one person on two days": ([READ, on_the_ledger(time="2026-11-04T10:00:00.000Z")], 2 * [(None, 1)]),
        "programs and lists come last": (
            [in_log("09:00", role="program"), in_log("08:00", what="list of patients"), in_log("07:00")],
            [(None, 1), ("lists", 1), ("programs", 1)],
        ),
    },
)
def test_the_list_has_one_row_for_each_person_and_day(items, rows):
    assert [(row.folded, len(row.entries)) for row in rows_of(*items)] == rows


@table(
    "items, mistaken",
    {
        "a mark": ([in_log(), mark_of(in_log())], [True]),
        "one of two equal entries": ([in_log(), in_log(), mark_of(in_log())], [True, False]),
        "the mark of another entry is shown by itself": ([in_log(), mark_of(in_log(who="b"))], [False, False]),
        "so is one of another hospital": ([in_log(), mark_of(in_log(), member="north")], [False, False]),
        "and one that the EHR reports": ([in_log(), mark_of(in_log(), source="ehr")], [False, False]),
        "an officer's read is no mark": ([in_log(), mark_of(in_log(), act="read")], [False, False]),
        "a repeated opening cannot be marked": (
            [in_log(source="caretrace"), mark_of(in_log(source="caretrace"))],
            [False, False],
        ),
    },
)
def test_which_entry_a_mark_calls_mistaken(items, mistaken):
    assert ["mistaken" in each for each in flag_mistaken_entries(items)] == mistaken


MISFILED = {"act": "read-misfiled", "source": OFFICES, "what": "record, while it was in another file, as staff of east"}


@table(
    "changes, member",
    {
        "a refused opening": (BLOCKED, "south"),
        "a read of a misfiled record": (MISFILED, "east"),
        "one without that ending": (MISFILED | {"what": "record, while it was in another file"}, None),
        "another act": (MISFILED | {"act": "read"}, None),
        "an EHR reports a refused opening": (BLOCKED | {"source": "ehr"}, None),
        "an EHR reports a misfiled read": (MISFILED | {"source": "ehr"}, None),
        "a role that names it": ({"source": OFFICES, "role": "nurse, as staff of east"}, "east"),
    },
)
def test_which_entries_state_the_readers_hospital(changes, member):
    assert stated_employer(in_log(**changes)) == member
