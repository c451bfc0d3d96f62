"""What an original and its derived records mean for each other's release (docs/rules/conversion.md, Release)."""

from node.hospital.records.store.derivation_table import STAND_IN_PREFIX, ConversionRoleFlags
from node.ledger.contracts.entries import RECORDS
from tests.support.given_conversions import (
    CORRECTION,
    DAY,
    LETTER,
    RESULT,
    SECOND_LETTER,
    SECOND_RESULT,
    chart_with,
    contents_lost,
    conversion,
    derived,
    destroyed,
    erased,
    excluded,
    is_document,
    linked,
    misfiled,
    on_ledger,
    original,
    stored,
    together,
    twins,
    unassigned,
    unconverted,
)
from tests.support.given_state import TAG, merged, named
from tests.support.tables import table

EXCERPT, ALLERGY, SECOND_ALLERGY, STAND_IN, LOST = map(named, ("excerpt", "allergy", "allergy 2", "stand-in", "lost"))
EXCERPT_NAME = "DocumentReference/excerpt-results"
GAP_NOTICE_NAME = "DocumentReference/excerpt-gap-1"
BOTH = (LETTER, SECOND_LETTER)
PRIVATE = {"tags": (TAG,)}
UNREADABLE = {"pointer": b"encrypted to another key"}
STAY = (2020_06_01, 2020_06_30)

OPEN = "whoever the consents permit"
ONLY_PIA = "only the patient"
IN_DOUBT = "record.in_doubt"
MISFILED = "record.misfiled"
DAMAGED = "record.damaged"

LETTER_WITH_RESULT = together(original(), derived(), linked(LETTER, RESULT))


def who_gets(version, *facts):
    limits = chart_with(*facts).limits_of(version)
    return limits.refusal_code or (ONLY_PIA if limits.is_for_patient_only else OPEN)


def facts_to_permit(version, *facts):
    """Return the facts of a derived record. One of them must be permitted."""
    return chart_with(*facts).limits_of(version).through_originals


# --- Who gets a record at all -----------------------------------------------------------------------------------------


@table(
    "facts, readers",
    {
        "its original is here": ([original(), derived()], OPEN),
        "it was destroyed with its original": ([original(), derived(), destroyed(RESULT)], "record.erased"),
        "a law retains its erased original": ([original(), derived(), erased(LETTER)], ONLY_PIA),
        "another original states the same": (
            [original(), original(SECOND_LETTER), derived(of=BOTH), erased(LETTER)],
            OPEN,
        ),
        "its original is another patient's": ([original(), derived(), misfiled(LETTER)], MISFILED),
        "one of its two originals is": (
            [original(), original(SECOND_LETTER), derived(of=BOTH), misfiled(LETTER)],
            OPEN,
        ),
        "the other one is erased": (
            [original(), original(SECOND_LETTER), derived(of=BOTH), misfiled(LETTER), erased(SECOND_LETTER)],
            ONLY_PIA,
        ),
        "the table has lost its row": ([stored(RESULT, role=ConversionRoleFlags.DERIVED)], DAMAGED),
        "the ledger lacks its original": ([derived(of=(LOST,))], DAMAGED),
        "the pointer of its original cannot be read": ([original(**UNREADABLE), derived()], DAMAGED),
        "only its links are known": ([original(**UNREADABLE), derived(), linked(LETTER, RESULT)], DAMAGED),
        "another original is readable": ([original(**UNREADABLE), original(SECOND_LETTER), derived(of=BOTH)], OPEN),
        "it is the twin of an erased fact": ([original(), derived(), twins(erased={RESULT})], ONLY_PIA),
        "its unreadable original is a hidden record's twin": (
            [original(**UNREADABLE), derived(), twins(denied={LETTER: {SECOND_LETTER: True}})],
            DAMAGED,
        ),
        "another hospital is its custodian": ([original(), derived(custodian="south"), misfiled(LETTER)], OPEN),
        "a predecessor was": (
            [on_ledger(merged("west", into="north")), original(), derived(custodian="west"), misfiled(LETTER)],
            MISFILED,
        ),
    },
)
def test_a_derived_record_needs_one_of_its_originals(facts, readers):
    assert who_gets(RESULT, *facts) == readers


QUOTING = together(original(), original(SECOND_LETTER), derived(quotes=(SECOND_LETTER,)))


def after_erased_version(name, **more):
    """An earlier version of the fact is erased."""
    earlier = together(original(), original(SECOND_LETTER), derived(SECOND_RESULT, name, of=(SECOND_LETTER,)))
    return [earlier, erased(SECOND_RESULT), derived(RESULT, name, corrects=SECOND_RESULT, **more)]


@table(
    "facts, readers",
    {
        "the quoted original is here": ([QUOTING], OPEN),
        "it is erased": ([QUOTING, erased(SECOND_LETTER)], ONLY_PIA),
        "it is the twin of an erased one": ([QUOTING, twins(erased={SECOND_LETTER})], ONLY_PIA),
        "it is another patient's": ([QUOTING, misfiled(SECOND_LETTER)], MISFILED),
        "the ledger lacks it": ([original(), derived(quotes=(LOST,))], OPEN),
        "its pointer cannot be read": (
            [original(), original(SECOND_LETTER, **UNREADABLE), derived(quotes=(SECOND_LETTER,))],
            OPEN,
        ),
        "a result quotes its erased earlier value": (
            after_erased_version("Observation/1", quotes=(SECOND_LETTER,)),
            ONLY_PIA,
        ),
        "it does not quote that value": (after_erased_version("Observation/1"), OPEN),
        "a prescription quotes only a reason": (
            after_erased_version("MedicationRequest/1", quotes=(SECOND_LETTER,)),
            OPEN,
        ),
    },
)
def test_a_record_needs_all_that_it_quotes(facts, readers):
    assert who_gets(RESULT, *facts) == readers


@table(
    "facts, readers",
    {
        "all its facts are here": ([LETTER_WITH_RESULT], OPEN),
        "one of them is erased": ([LETTER_WITH_RESULT, erased(RESULT)], ONLY_PIA),
        "one of them is the twin of an erased fact": ([LETTER_WITH_RESULT, twins(erased={RESULT})], ONLY_PIA),
        "an earlier release stored it without a role": (
            [stored(LETTER), conversion(), derived(), linked(LETTER, RESULT), erased(RESULT)],
            ONLY_PIA,
        ),
        "a part that is no fact is erased": (
            [LETTER_WITH_RESULT, stored(SECOND_RESULT), linked(LETTER, SECOND_RESULT), erased(SECOND_RESULT)],
            OPEN,
        ),
        "a result was another patient's": ([unconverted(), conversion(misfiled={"Observation/1"})], MISFILED),
    },
)
def test_an_original_shares_the_limits_of_its_facts(facts, readers):
    assert who_gets(LETTER, *facts) == readers


EARLIER_FACT = together(original(SECOND_LETTER), derived(of=(SECOND_LETTER,)))
ERASED_FACT = together(EARLIER_FACT, erased(RESULT))


@table(
    "facts, readers",
    {
        "she has erased a fact": ([ERASED_FACT, unconverted()], IN_DOUBT),
        "she has excluded one by its id": ([EARLIER_FACT, excluded(RESULT), unconverted()], IN_DOUBT),
        "she has hidden one that can have twins": ([twins(has_facts=True), unconverted()], IN_DOUBT),
        "its content is lost, so that it is never converted": ([ERASED_FACT, unconverted(), contents_lost], OPEN),
        "she has done neither": ([EARLIER_FACT, unconverted()], OPEN),
        "she has erased a record that is no fact": ([stored(RESULT), erased(RESULT), unconverted()], OPEN),
        "the conversion has begun": ([ERASED_FACT, unconverted(), conversion(is_done=False)], IN_DOUBT),
        "it is done": ([ERASED_FACT, original()], OPEN),
        "a new version waits": ([ERASED_FACT, original(), unconverted(CORRECTION, corrects=LETTER)], IN_DOUBT),
        "the new record is no original": ([ERASED_FACT, stored(LETTER)], OPEN),
    },
)
def test_a_new_original_waits_for_its_conversion_if_it_may_repeat_a_hidden_fact(facts, readers):
    assert who_gets(LETTER, *facts) == readers


@table(
    "facts, has_passed",
    {
        "it is converted": ([original()], False),
        "it waits for its conversion": ([ERASED_FACT, unconverted()], False),
        "it is open before its conversion": ([unconverted()], True),
    },
)
def test_a_decision_can_be_outdated_by_any_erasure_only_if_it_has_left_an_unconverted_original_open(facts, has_passed):
    chart = chart_with(*facts)
    reader = chart.reader()

    reader.limits_of(LETTER, RECORDS.get(chart.state, LETTER), chart.facts_of(LETTER))

    assert reader.has_passed_unconverted() is has_passed


@table(
    "version, facts, readers",
    {
        "an original that arrived then": (LETTER, [original(), unassigned(LETTER)], IN_DOUBT),
        "its later version": (
            CORRECTION,
            [original(), unconverted(CORRECTION, corrects=LETTER), unassigned(LETTER)],
            IN_DOUBT,
        ),
        "another original": (LETTER, [original(), unassigned(SECOND_LETTER)], OPEN),
        "a fact of such an original": (RESULT, [original(), derived(), unassigned(LETTER)], IN_DOUBT),
        "a fact that another original states too": (
            RESULT,
            [original(), original(SECOND_LETTER), derived(of=BOTH), unassigned(LETTER)],
            OPEN,
        ),
        "a fact whose row is lost": (
            RESULT,
            [stored(RESULT, role=ConversionRoleFlags.DERIVED), unassigned(LETTER)],
            DAMAGED,
        ),
    },
)
def test_what_arrived_during_a_wrong_merge_waits_for_the_desk(version, facts, readers):
    """docs/rules/identity.md has this rule."""
    assert who_gets(version, *facts) == readers


SHARED_RECORD = together(stored(LETTER), stored(CORRECTION, corrects=LETTER), stored(SECOND_LETTER))
SPLIT = together(SHARED_RECORD, linked(SECOND_LETTER, LETTER), is_document(CORRECTION, "new"))
OLD = is_document(LETTER, "old")
OWN_RECORD = is_document(SECOND_LETTER, "old")


@table(
    "version, facts, readers",
    {
        "its own record is here": (LETTER, [SPLIT, OLD, OWN_RECORD], OPEN),
        "its own record is erased": (LETTER, [SPLIT, OLD, OWN_RECORD, erased(SECOND_LETTER)], ONLY_PIA),
        "the shared record is converted": (
            LETTER,
            [SPLIT, OLD, OWN_RECORD, erased(SECOND_LETTER), conversion(version=CORRECTION)],
            ONLY_PIA,
        ),
        "the erased record's id is forgotten": (LETTER, [SPLIT, OLD, erased(SECOND_LETTER)], ONLY_PIA),
        "one of two erased records is its own": (
            LETTER,
            [
                together(SPLIT, OLD, OWN_RECORD, erased(SECOND_LETTER)),
                together(stored(RESULT), is_document(RESULT, "third"), linked(RESULT, LETTER), erased(RESULT)),
            ],
            ONLY_PIA,
        ),
        "a third document is erased": (
            LETTER,
            [SPLIT, OLD, is_document(SECOND_LETTER, "third"), erased(SECOND_LETTER)],
            OPEN,
        ),
        "the newest document": (CORRECTION, [SPLIT, OLD, OWN_RECORD, erased(SECOND_LETTER)], OPEN),
        "its earlier version": (LETTER, [SPLIT, is_document(LETTER, "new"), erased(SECOND_LETTER)], OPEN),
        "a version that is no document": (LETTER, [SPLIT, erased(SECOND_LETTER)], OPEN),
    },
)
def test_only_the_patient_gets_the_leftover_versions_of_an_erased_document(version, facts, readers):
    """docs/rules/ingest.md, Records that hold several documents, has this rule."""
    assert who_gets(version, *facts) == readers


# --- Categories, days and labels --------------------------------------------------------------------------------------


PRIVATE_LETTER = unconverted(LETTER, "document", "genetics", days=STAY, **PRIVATE)
AS_IT_IS = ({"laboratory"}, (DAY, DAY), False)
WITH_LABELS = ({"laboratory"}, (DAY, DAY), True)
AS_ITS_ORIGINAL = ({"laboratory", "document", "genetics"}, STAY, True)


@table(
    "facts, needed",
    {
        "the sender has labelled the original": ([conversion(independent={RESULT})], WITH_LABELS),
        "all its labels are guessed": ([conversion(independent={RESULT}, frees_allergies=True)], AS_IT_IS),
        "an older release has derived it": ([conversion(frees_allergies=True)], AS_ITS_ORIGINAL),
        "the original's row is lost": ([], AS_ITS_ORIGINAL),
        "a new version of the original waits": (
            [conversion(independent={RESULT}, frees_allergies=True), unconverted(CORRECTION, corrects=LETTER)],
            AS_ITS_ORIGINAL,
        ),
    },
)
def test_what_a_fact_takes_from_its_original(facts, needed):
    (tested,) = facts_to_permit(RESULT, PRIVATE_LETTER, derived(), *facts)

    assert (tested.required_categories, tested.days, bool(tested.labels)) == needed


@table(
    "facts, labelled",
    {
        "both are here": ([], [False, True]),
        "the one without a label is erased": ([erased(SECOND_LETTER)], [True]),
        "both are erased, and retained": ([erased(LETTER), erased(SECOND_LETTER)], [False, True]),
    },
)
def test_a_fact_of_two_originals_may_be_read_through_either(facts, labelled):
    tested = facts_to_permit(RESULT, original(**PRIVATE), original(SECOND_LETTER), derived(of=BOTH), *facts)

    assert sorted(bool(each.labels) for each in tested) == labelled


@table(
    "facts, is_labelled",
    {
        "the sender has labelled it": ([conversion(SECOND_LETTER)], True),
        "its labels are guessed": ([conversion(SECOND_LETTER, frees_allergies=True)], False),
        "a person may have labelled its new version": (
            [conversion(SECOND_LETTER, frees_allergies=True), stored(CORRECTION, corrects=SECOND_LETTER, **PRIVATE)],
            True,
        ),
        "its row is lost": ([], True),
        "its pointer cannot be read": ([stored(CORRECTION, corrects=SECOND_LETTER, **PRIVATE, **UNREADABLE)], True),
        "another hospital has corrected it": (
            [stored(CORRECTION, corrects=SECOND_LETTER, custodian="south", **PRIVATE)],
            True,
        ),
    },
)
def test_a_record_takes_the_labels_of_a_quoted_original_unless_they_are_guessed(facts, is_labelled):
    quoted = unconverted(SECOND_LETTER, **PRIVATE)

    (tested,) = facts_to_permit(RESULT, original(), quoted, derived(quotes=(SECOND_LETTER,)), *facts)

    assert bool(tested.labels) is is_labelled


def test_a_fact_is_excluded_with_its_original_and_what_it_quotes_but_not_with_another_fact():
    sibling = together(derived(SECOND_RESULT, "Observation/2"), linked(LETTER, SECOND_RESULT))

    (tested,) = facts_to_permit(RESULT, QUOTING, sibling)

    assert {*tested.together} == {LETTER, SECOND_LETTER}


SUMMARY = unconverted(LETTER, "document", "allergy", "medication", "imaging")
GENETIC = unconverted(LETTER, "document", "genetics")
BESIDE_GENETICS = {"records": {"Observation/1": RESULT}, "beside_genetics": {"Observation/1"}}


@table(
    "facts, incidental",
    {
        "a summary's X-ray, for a result": ([SUMMARY, derived()], {"imaging"}),
        "for a report, which may repeat it": ([SUMMARY, derived(RESULT, "DiagnosticReport/1")], set()),
        "for the X-ray itself": ([SUMMARY, derived(RESULT, "Observation/1", "imaging")], set()),
        "the X-ray of a letter that is no summary": ([unconverted(LETTER, "allergy", "imaging"), derived()], set()),
        "genetics, for a fact in another context": ([GENETIC, conversion(**BESIDE_GENETICS), derived()], {"genetics"}),
        "for any other fact": ([GENETIC, conversion(records={"Observation/1": RESULT}), derived()], set()),
        "if the row is about another version": (
            [GENETIC, conversion(version=CORRECTION, **BESIDE_GENETICS), derived()],
            set(),
        ),
    },
)
def test_which_categories_of_its_original_a_grant_for_a_fact_of_an_older_release_need_not_name(facts, incidental):
    (tested,) = facts_to_permit(RESULT, *facts)

    assert {*tested.incidental} == incidental


WITH_EXCERPT = {"records": {EXCERPT_NAME: EXCERPT}}
X_RAY_TEXT = derived(EXCERPT, EXCERPT_NAME, "document", "imaging")


@table(
    "facts, categories, incidental",
    {
        "an excerpt names an X-ray": (
            [unconverted(), conversion(**WITH_EXCERPT), X_RAY_TEXT],
            ["imaging"],
            ["imaging"],
        ),
        "no excerpt does": ([unconverted(), conversion(**WITH_EXCERPT), derived(EXCERPT, EXCERPT_NAME)], [], []),
        "the ledger lacks the excerpt": ([unconverted(), conversion(**WITH_EXCERPT)], [], []),
        "its pointer cannot be read": (
            [unconverted(), conversion(**WITH_EXCERPT), derived(EXCERPT, EXCERPT_NAME, **UNREADABLE)],
            [],
            [],
        ),
        "only the ledger says that it names one": (
            [unconverted(), conversion(**WITH_EXCERPT), derived(EXCERPT, EXCERPT_NAME, "imaging", **UNREADABLE)],
            ["imaging"],
            ["imaging"],
        ),
        "a record that is no excerpt does": (
            [unconverted(), conversion(records={"Observation/1": RESULT}), stored(RESULT, "imaging")],
            [],
            [],
        ),
        "it is replaced, and so has no excerpts": (
            [unconverted(), conversion(outdated={"Document/1"})],
            ["imaging"],
            ["imaging"],
        ),
        "it has the category itself": (
            [unconverted(LETTER, "document", "imaging"), conversion(**WITH_EXCERPT), X_RAY_TEXT],
            ["imaging"],
            [],
        ),
        "it is a message": ([unconverted(), conversion(is_message=True, **WITH_EXCERPT), X_RAY_TEXT], [], []),
        "it is not converted": ([unconverted()], [], []),
    },
)
def test_a_denial_of_imaging_covers_a_document_whose_narrative_has_an_x_ray(facts, categories, incidental):
    chart = chart_with(*facts)

    tested = chart.reader().with_narrative_imaging(LETTER, chart.facts_of(LETTER))

    assert (tested.categories, tested.incidental) == (("document", *categories), (*incidental,))


# --- Excerpts ---------------------------------------------------------------------------------------------------------


@table(
    "name, readers, is_excluded_with_a_fact",
    {
        "an excerpt": (EXCERPT_NAME, ONLY_PIA, True),
        "one that only says why something was not converted": (GAP_NOTICE_NAME, OPEN, False),
        "another fact": ("Observation/2", OPEN, False),
    },
)
def test_an_excerpt_is_withheld_with_any_fact_of_its_original(name, readers, is_excluded_with_a_fact):
    facts = (LETTER_WITH_RESULT, derived(EXCERPT, name))

    (tested,) = facts_to_permit(EXCERPT, *facts)

    assert (RESULT in tested.together) is is_excluded_with_a_fact
    assert who_gets(EXCERPT, *facts, erased(RESULT)) == readers


def test_an_excerpt_is_blocked_with_its_original():
    facts = (unconverted(), conversion(misfiled={"Observation/1"}), derived(EXCERPT, EXCERPT_NAME))

    assert who_gets(EXCERPT, *facts) == MISFILED


REPEATING = {"records": {"Observation/1": RESULT}, "quoted": {EXCERPT_NAME: ["Observation/1"]}}


@table(
    "facts, is_labelled",
    {
        "the fact has a label": ([conversion(**REPEATING), derived(**PRIVATE)], True),
        "it gets one later": (
            [conversion(**REPEATING), derived(), stored(CORRECTION, corrects=RESULT, **PRIVATE)],
            True,
        ),
        "it has none": ([conversion(**REPEATING), derived()], False),
        "the excerpt does not repeat it": ([conversion(records=REPEATING["records"]), derived(**PRIVATE)], False),
        "the ledger lacks it": ([conversion(**REPEATING)], False),
        "its pointer cannot be read": ([conversion(**REPEATING), derived(**UNREADABLE, **PRIVATE)], True),
        "the original's row is lost": ([derived(**PRIVATE)], False),
    },
)
def test_an_excerpt_takes_the_labels_of_the_facts_that_it_repeats(facts, is_labelled):
    (tested,) = facts_to_permit(EXCERPT, unconverted(), derived(EXCERPT, EXCERPT_NAME), *facts)

    assert bool(tested.labels) is is_labelled


@table(
    "facts, withdrawn_from",
    {
        "its original states it": ([derived(EXCERPT, EXCERPT_NAME)], b""),
        "it no longer does": ([derived(EXCERPT, EXCERPT_NAME, is_current=False)], LETTER),
        "it states a later version": (
            [derived(EXCERPT, EXCERPT_NAME, is_current=False), derived(CORRECTION, EXCERPT_NAME, corrects=EXCERPT)],
            b"",
        ),
        "it is erased": ([derived(EXCERPT, EXCERPT_NAME, is_current=False), erased(LETTER)], b""),
        "a withdrawn letter": ([derived(EXCERPT, "DocumentReference/1", is_current=False)], b""),
        "a disputed result that is settled": ([derived(EXCERPT, "Observation/excerpt-1", is_current=False)], b""),
    },
)
def test_a_withdrawn_excerpt_names_its_original(facts, withdrawn_from):
    assert chart_with(original(), *facts).limits_of(EXCERPT).withdrawn_from == withdrawn_from


@table(
    "name, row, is_withheld",
    {
        "a result": ("Observation/1", {}, False),
        "an allergy": ("AllergyIntolerance/1", {}, False),
        "an allergy of an original with guessed labels": ("AllergyIntolerance/1", {"frees_allergies": True}, False),
        "a letter": ("DocumentReference/1", {}, True),
        "an excerpt": (EXCERPT_NAME, {}, True),
        "the redacted copy of an allergy": (
            "AllergyIntolerance/1",
            {"is_fhir_allergy": True, "frees_allergies": True},
            True,
        ),
        "the same after a person has labelled the allergy": ("AllergyIntolerance/1", {"is_fhir_allergy": True}, True),
    },
)
def test_studies_get_facts_but_no_texts_and_no_redacted_copies(name, row, is_withheld):
    chart = chart_with(unconverted(), conversion(**row), derived(RESULT, name))

    assert chart.limits_of(RESULT).is_text is is_withheld


# --- Allergies --------------------------------------------------------------------------------------------------------


GUESSED = conversion(frees_allergies=True)


@table(
    "of, facts, is_labelled",
    {
        "the node has guessed them": ((LETTER,), [GUESSED], False),
        "the sender has set them": ((LETTER,), [conversion()], True),
        "they are guessed in one of two originals": (BOTH, [GUESSED, original(SECOND_LETTER, **PRIVATE)], False),
        "that one is erased": (BOTH, [GUESSED, original(SECOND_LETTER, **PRIVATE), erased(LETTER)], True),
    },
)
def test_the_labels_of_an_original_cover_its_allergies_unless_they_are_guessed(of, facts, is_labelled):
    allergy = derived(ALLERGY, "AllergyIntolerance/1", "allergy", of=of)

    (tested,) = facts_to_permit(ALLERGY, PRIVATE_LETTER, allergy, *facts)

    assert bool(tested.labels) is is_labelled


TWO_ALLERGIES = together(
    unconverted(),
    conversion(
        frees_allergies=True,
        records={"AllergyIntolerance/1": ALLERGY, "AllergyIntolerance/2": SECOND_ALLERGY},
        quoted={
            "AllergyIntolerance/stand-in": ["AllergyIntolerance/1", "AllergyIntolerance/2", "AllergyIntolerance/3"]
        },
    ),
    derived(ALLERGY, "AllergyIntolerance/1", "allergy"),
    derived(SECOND_ALLERGY, "AllergyIntolerance/2", "allergy"),
    derived(STAND_IN, "AllergyIntolerance/stand-in", "allergy"),
)


@table(
    "version, facts, is_only_for_pia, excluded_with",
    {
        "both are here": (STAND_IN, [], False, [{ALLERGY}, {SECOND_ALLERGY}]),
        "one is erased": (STAND_IN, [erased(ALLERGY)], False, [{SECOND_ALLERGY}]),
        "both are erased": (STAND_IN, [erased(ALLERGY), erased(SECOND_ALLERGY)], True, [set()]),
        "an allergy needs no other": (ALLERGY, [erased(SECOND_ALLERGY)], False, [set()]),
    },
)
def test_a_stand_in_needs_one_allergy_that_is_neither_erased_nor_excluded(
    version, facts, is_only_for_pia, excluded_with
):
    limits = chart_with(TWO_ALLERGIES, *facts).limits_of(version)

    assert limits.is_for_patient_only is is_only_for_pia
    assert sorted(({*each.together} - {LETTER} for each in limits.through_originals), key=sorted, reverse=True) == (
        excluded_with
    )


LABELLED_STAND_IN = together(
    PRIVATE_LETTER, conversion(), derived(STAND_IN, f"AllergyIntolerance/{STAND_IN_PREFIX}1", "allergy")
)


def test_the_stand_in_of_a_labelled_allergy_lacks_its_originals_labels_and_is_no_fact_for_studies():
    limits = chart_with(LABELLED_STAND_IN).limits_of(STAND_IN)

    assert [bool(each.labels) for each in limits.through_originals] == [False]
    assert limits.is_text


def test_a_stand_in_is_only_for_the_patient_once_she_has_erased_its_original():
    assert who_gets(STAND_IN, LABELLED_STAND_IN, erased(LETTER)) == ONLY_PIA
