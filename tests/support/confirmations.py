"""The pages' confirmations, and the test that presses each.

``Browser.press`` double-clicks a button that asks, and presses the confirming one twice. It notes that in ``PRESSED``.
"""

import re
from collections import Counter

from tests.support.source_tree import ROOT

PRESSED = list[str]()
"""The id and the label of each confirming button that the running test has pressed twice."""
PRESS_AGAIN = """
    const [button] = arguments;
    if (!button.matches('[id$=-sure], dialog #confirm, #share-now, .consequence > [class*=-now]')) return null;
    addEventListener('click', () => {
      // A key has no double click that the pages could drop. So the button itself must be gone, or busy.
      if (!button.isConnected) return;
      window.confirmsTwice = button.getAttribute('aria-busy') !== 'true';
      button.click();
    }, { once: true });
    return `${button.id} ${button.innerText}`;
    """
"""If the next click is on a confirming button, this presses it again at once. It returns the id and the label."""

_CHILD = "test_the_desk_adds_a_child_to_a_parents_account_and_the_child_takes_it_over_later"
_COUNTER = "test_pharmacists_give_out_undo_and_see_recalls_also_while_the_node_is_cut_off"
_IMPLANT = "test_a_device_goes_from_the_pharmacy_through_the_theatre_to_its_patient"
_PASSKEY = "test_a_patient_registers_with_a_passkey_and_locks_a_thief_out_at_the_second_hospital"
_RECALL = "test_a_pharmacist_gets_the_telephone_number_for_a_published_recall_also_after_a_restore"
_REQUESTS = "test_each_request_ends_with_its_answer_on_the_patients_screen"
_STUDY = "test_under_version_7_she_takes_part_by_consent_leaves_rejoins_and_is_asked_again"
_TOPIC = "test_a_topic_is_withheld_at_every_hospital_until_its_switch_is_turned_off"

CONFIRMATIONS = [
    # The file in node/web/pages, a text in the button's id or label, and the test.
    ("allowed.js", "no-research-", _CHILD),
    ("care_team.js", "out-", "test_a_care_team_reads_what_the_patient_allows_until_somebody_is_taken_out"),
    ("close_file.js", "close-", _CHILD),
    ("copies.js", "take-back-", "test_a_patient_proves_her_trail_notices_a_hidden_line_and_takes_a_copy_back"),
    ("erasure_words.js", "erase-", _REQUESTS),
    ("helpers.js", "end-", "test_a_patient_stops_shares_again_and_keeps_one_consent_of_her_delegate"),
    ("let_in.js", "share-now", "test_approve_shares_only_the_refused_letter_and_she_can_block_in_advance"),
    ("mail.js", "mail-off-", _PASSKEY),
    ("me.js", "sign-out-", _PASSKEY),
    ("messages.js", "withdraw-", _REQUESTS),
    ("openers.js", "remove-", "test_a_key_file_gets_a_passkey_and_remains_where_passkeys_have_no_secret"),
    ("pharmacy/implant_questions.js", "Take it from", _IMPLANT),
    ("pharmacy/implant_questions.js", "Yes, not used", _IMPLANT),
    ("pharmacy/implant_questions.js", "Yes, removed", _IMPLANT),
    ("pharmacy/implant_questions.js", "Yes, undo", _IMPLANT),
    ("pharmacy/pack_list.js", "pack-", _COUNTER),
    ("pharmacy/recalls.js", "undo-", _RECALL),
    ("pharmacy/shipment.js", "missing-", _RECALL),
    ("pharmacy/shipment.js", "refuse-", _COUNTER),
    ("private.js", "emergency-", _TOPIC),
    ("private.js", "topic-", _TOPIC),
    ("recovery.js", "object-", "test_a_helper_acts_for_a_patient_who_stops_a_recovery_that_nobody_asked_for"),
    ("register.js", "start-again-", _PASSKEY),
    ("research.js", "leave-", _STUDY),
    ("sharing/allergies.js", "hide-allergies-", "test_hidden_dates_spare_her_allergies_until_she_says_otherwise"),
    ("sharing/other_readers.js", "lift-", "test_the_patient_sees_what_a_stay_opens_and_changes_it"),
    ("staff/judge.js", "justified-", "test_an_officer_judges_an_emergency_and_lists_who_read_a_patients_records"),
    ("staff/questions.js", "save-answer-", "test_the_officer_answers_once_and_a_restore_keeps_the_answer"),
    ("staff/worklist.js", "decision-", "test_her_pages_name_a_duplicate_until_the_desk_has_moved_its_records"),
]


def count_confirmations(source: str) -> int:
    """Count a page's calls of the functions of view.js that ask, or of its own ``confirmation``, and such ids."""
    imported = "".join(re.findall(r"import \{([^}]*)\} from '[./]+/view.js'", source))
    names = [alias or name for name, alias in re.findall(r"\b(sure|question)\b(?: as (\w+))?", imported)]
    if "function confirmation(" in source:
        names = ["confirmation"]
    calls = sum(len(re.findall(rf"(?<!function )\b{name}\(", source)) for name in names)
    return calls + source.count("-sure'")


def confirmations_by_file() -> Counter[str]:
    pages = ROOT / "node" / "web" / "pages"
    sources = {path.relative_to(pages).as_posix(): path.read_text("utf-8") for path in pages.rglob("*.js")}
    return +Counter({name: count_confirmations(source) for name, source in sources.items()})


def not_pressed_by(test: str) -> list[str]:
    """Return the confirmations that a test has to press, and has not."""
    due = (text for _, text, pressing in CONFIRMATIONS if pressing == test)
    return [text for text in due if not any(text in button for button in PRESSED)]
