"""A hospital's invented week: admissions with registration papers, declined forms and flags, and their results.

Every third patient comes through the emergency department, whose application sends Windows-1252 without saying so.
"""

import time
from itertools import product

from tests.support.clinical_files import hl7_message
from tests.support.mock_ehr import SYSTEM

SETTINGS = f"""
name = "north"
listen = ["/ip4/127.0.0.1/tcp/1"]
patient_number_system = "{SYSTEM}"
register_without_key = true
[source]
mllp = "127.0.0.1:2575"
mllp_authority = "NORTH"
mllp_store = ["ADT", "ORU"]
"""
MEANINGS = {
    "HIEOUT": "opt-out",
    "CE": "opt-in",
    "F17": "unrelated",
    **dict.fromkeys(("F3", "PHOTO", "BLOOD", "SMS"), "unrelated"),
    "ARV-3 LOC": "protected",
    "PV2-22 Y": "unrelated",
    "PD1-12 U": "unrelated",
    "SENS": "R",
    "LOC774": "N",
    "ED": "windows-1252",
}
"""What the hospital's operator knows."""


def form(kind, status, decided=""):
    return f"CON|1|{kind}{'|' * 9}{status}||{decided}"


def protection(value):
    return f"PD1{'|' * 12}{value}"


PAPERS = (form("TREAT^Consent to treatment^L", "A"), form("NPP^Notice of privacy practices^L", "A"), form("F3", "A"))
# The further segments of an admission and of a later update, and the step that the patient has asked for.
CASES = [
    ([form("HIEOUT^Dissent from shared care record^L", "A")], [], "closed"),
    ([form("001", "R")], [], "closed"),
    ([protection("Y")], [], "closed"),
    ([form("CE^Care Everywhere^L", "R")], [], "closed"),
    (["ARV|1|A|LOC"], [], "protected"),
    ([f"PV2{'|' * 22}Y"], [], "nothing"),
    ([protection("U")], [], "nothing"),
    ([protection("No"), form("PHOTO^Clinical photography^L", "R")], [], "nothing"),
    ([form("BLOOD^Blood transfusion^L", "R"), form("SMS^Text reminders opt-out^L", "A")], [], "nothing"),
    ([form("F17", "R")], [], "nothing"),
    ([form("CE^Care Everywhere^L", "A"), "DG1|1||LOC774^^L"], [], "nothing"),
    ([form("001", "R", "20200101")], [form("001", "A", "20210101")], "nothing"),
    ([protection("Y")], [protection("N")], "nothing"),
]
_WARDS = (("W3", "CAR"), ("4N", "PSY"))
_SYLLABLES = [*map("".join, product("bdfgklmnprstvz", "aeiou"))]


def mrn_of(number):
    return f"{7_000_000 + number}"


def name_of(number):
    word = "".join(_SYLLABLES[number // len(_SYLLABLES) ** place % len(_SYLLABLES)] for place in range(3)).title()
    return f"{word}{'mann' if number % 4 else 'höfer'}^{word}lia"


def messages_of(number, now_s, results=1):
    """One patient's messages, as their senders encode them."""
    at_admission, later, _ = CASES[number % len(CASES)]
    registration = "REG" if number % 3 else "ED"
    born = time.strftime("%Y%m%d", time.gmtime(86_400 * (number * 7 % 15_000)))
    visit = f"PV1|1|I|||||12^Müller^Eva{'|' * 12}V{number}"
    stated = [(registration, "ADT^A01", visit, *PAPERS, *at_admission, "AL1|1|DA|^Penicillin")]
    for order in range(results):
        common = f"ORC|RE{'|' * 27}SENS" if number % 10 == 7 else "ORC|RE"
        lines = (f"OBX|1|NM|{test}||{number % 9}.{order}|mmol/L|||||F" for test in ("K^Potassium", "NA^Sodium"))
        stated.append(("LAB", "ORU^R01", common, f"OBR|1||L{number}-{order}|E^Electrolytes{'|' * 21}F", *lines))
    if later:
        stated.append((registration, "ADT^A08", visit, *later))
    for place, (sender, kind, *segments) in enumerate(stated):
        sent = time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(now_s - 7200 + 60 * place))
        header = f"MSH|^~\\&|{sender}|NORTH|CT|NORTH|{sent}||{kind}|{number}-{place}|P|2.5.1"
        person = f"PID|1||{mrn_of(number)}^^^NORTH^MR||{name_of(number)}||{born}|F"
        yield "\r".join((header, f"EVN||{sent}", person, *segments, "")).encode("cp1252" if sender == "ED" else "utf-8")


def invent_week(admissions, now_s, results=1):
    return (message for number in range(admissions) for message in messages_of(number, now_s, results))


def stay_on_two_wards(now_s):
    """Pia declines one of the unnamed forms, and moves from cardiology to psychiatry. Each ward has one result."""
    cardiology, psychiatry = (f"PV1|1|I|{ward}{'|' * 7}{service}{'|' * 9}V" for ward, service in _WARDS)
    stated = [
        ("ADT^A01", cardiology, *PAPERS, form("F17", "R"), "AL1|1|DA|^Heparin"),
        ("ORU^R01", cardiology, "OBR|1||P1|Heart|||{time}", "OBX|1|ST|TN^Troponin||high||||||F"),
        ("ADT^A02", psychiatry),
        ("ORU^R01", psychiatry, "OBR|1||P2|Thyroid|||{time}", "OBX|1|ST|TSH^TSH||high||||||F"),
        ("ADT^A03", psychiatry, "AL1|1|DA|^Heparin"),
    ]
    for place, (kind, *segments) in enumerate(stated):
        sent = time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(now_s - 7200 + 600 * place))
        yield hl7_message(kind, f"EVN||{sent}", *(each.format(time=sent) for each in segments), sent=sent)


def complete(settings):
    """Fill in what a rehearsal has left open, as the operator does."""
    lines = (
        line.replace('"?"', f'"{MEANINGS.get(line.split('"')[1])}"') if line.endswith('= "?"') else line
        for line in settings.splitlines()
    )
    return "\n".join((*lines, ""))
