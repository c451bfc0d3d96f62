"""Tells by its words what a consent form is about, if the hospital has not named it. English and German.

The words are of four classes, and the first that fits decides:

1. A network of hospitals is about sharing: "HIE and text alerts".
2. Another audience or purpose is unrelated, even with a word for sharing: "Disclosure to family". But a name that joins
   two subjects may be about both: "Information sharing and research".
3. A word for sharing: "Consent to treatment and disclosure".
4. A procedure or an ordinary paper is unrelated: "Flu vaccine opt-out". Its records are not: "Surgery records".

"Opt-out" with no other subject is about sharing. Anything else is ``unknown``, such as a bare number.
A wrong ``unrelated`` shares a chart without a task. So a name never is if it may have other clinicians as its
audience: "Provider portal".
"""

import re
from collections.abc import Iterable
from typing import Literal

Subject = Literal["sharing", "unrelated", "unknown"]


def _any_of(words: str) -> re.Pattern[str]:
    """Each word is a pattern, which may also match a part of a word. An underscore is a space."""
    return re.compile("|".join(words.split()).replace("_", " "))


_NETWORK = _any_of(r"""
    \bHIE(?!RARCH|RMIT|R\b) \bHIO\b \bRHIO\b \bTEFCA\b (?:INFORMATION|INFO|DATA|RECORDS?|HEALTH|IMAGE)_EXCHANGE
    SHARED_CARE CARE_RECORD OTHER_(?:HOSPITAL|PROVIDER|CLINIC|DOCTOR|PHYSICIAN) PATIENTENAKTE DATENAUSTAUSCH
""")
_CLINICIANS = _any_of(r"""
    \b(?:TO|WITH|BY|AND)_(?:\w+_)?(?:PROVIDER|PHYSICIAN|DOCTOR|CLINICIAN|GP\b) (?:PROVIDER|PHYSICIAN|COMMUNITY)_PORTAL
    (?<!OUT_OF_)NETWORK CARE_?EVERYWHERE CAREQUALITY COMMONWELL SURESCRIPTS (?:TEACHING|UNIVERSITY)_HOSPITAL
    MEDICAL_SCHOOL \bEPA\b HAUSARZT BEHANDLER
""")
_OTHER_AUDIENCE = _any_of(r"""
    FAMILY\b(?!_(?:DOCTOR|PHYSICIAN|PRACTI|MEDICINE|HEALTH)) FRIEND RELATIVE \bKIN\b SPOUSE CALLER VISITOR CLERGY
    CHAPLAIN DIRECTORY \bMEDIA\b \bPRESS\b \bPUBLIC\b EMPLOYER SCHOOL INSUR PAYER BILLING RESEARCH \bSTUDY\b \bTRIALS?\b
    BIOBANK MARKETING FUNDRAIS NEWSLETTER SURVEY PHOTO VIDEO FILMING STUDENT TEACHING REMINDER
    HIV_TEST_DISCLOS PRIVACY_PRACTICES
    ANGEH.RIG BESUCH SEELSORG VERSICHER(?:UNG|ER) ABRECHNUNG FORSCHUNG STUDIE WERBUNG FOTO ERINNERUNG
""")
_CHANNEL = _any_of(r"(?<!OUT_BY_)(?<!OUT_VIA_)(?:\bTEXT(?:S|ING)?\b|\bSMS\b|\bE_?MAIL|VOICE_?MAIL|PORTAL)")
"""An audience too, but not beside a word for sharing: it may only say how she has signed."""
_SHARING = _any_of(r"""
    (?<!COST_)\bSHAR(?:E|ING)(?!D_DECISION|D_ROOM) DISCLOS (?:CARE|PAYMENT|PAYMENT_AND)_OPERATIONS
    (?:RELEASE|EXCHANGE|TRANSFER)_OF_(?:\w+_){0,2}(?:INFO|RECORD|DATA|PHI|RESULT)
    (?:INFORMATION|INFO|RECORDS?|DATA)_(?:RELEASE|TRANSFER) \bROI\b WEITERGABE BERMITTLUNG SCHWEIGEPFLICHT
""")
_OTHER_SUBJECT = _any_of(r"""
    ECTOMY OTOMY OSTOMY OSCOP OSPY PLASTY (?<!PR)OGRAM (?<!DEM)OGRAPH CENTESIS OPSY SURG OPERATION PROCEDURE
    AN.?ESTH SEDATION PELVIC WOUND BREASTFEED PNEUMOCOCC TETANUS \bTDAP\b CODE_STATUS LEAVE_OF_ABSENCE
    TRANSFUS BLOOD PLASMA INFUSION INJECTION VACCIN IMMUNI[SZ] GLOBULIN \bFLU\b INFLUENZA COVID HEPATITIS \bTEST
    SCREENING SAMPLING SPECIMEN TISSUE \bTHERAP CHEMO RADIO RADIATION DIALYSIS CATHETER IMPLANT TRANSPLANT DRAINAGE
    EXTRACTION PUNCTURE LASER CONTRAST ISOTOPE IODINE \bMRI\b \bCT\b X_?RAY ULTRASOUND \b(?:EKG|ECG|ERCP|IVP|ISG)\b
    TREADMILL CATARACT \bLENS CIRCUMCIS STERILI[SZ] ABORTION CONIZATION CONTRACEP INTRAUTERINE \bPILL\b \bLABOU?R\b
    C.?ESAREAN EPIDURAL EXTERNAL_VERSION NEWBORN VITAMIN MEDICATION \bDRUG OPIOID ACCUTANE LITHIUM INHIBITOR TRANQUIL
    COMMUNICABLE RESTRAINT DENTAL TELEHEALTH TELEMEDICINE CHAPERONE INTERPRETER \bORGAN\b DONOR DONATION ANATOMICAL
    OF_(?:BODY|LIMB) RESUSCITAT INTUBAT \b(?:DNR|DNAR|DNACPR|POLST|MOLST|AMA|ABN)\b LIVING_WILL ATTORNEY PROXY HOSPICE
    (?:ADVANCED?|CARE|MEDICAL)_DIRECTIVE MEDICAL_ADVICE TRANSPORT FINANC PAYMENT BENEFI MEDICARE MEDICAID
    LIABILITY ARBITRATION VALUABLES BELONGINGS PATIENT_RIGHTS PRIVACY_NOTICE ANONYMOUS SEAT_BELT SMOKING \bDIET \bMEAL
    NARKOSE IMPF \bBLUT EINGRIFF ORGANSPENDE \BVERF.GUNG VOLLMACHT WAHLLEISTUNG
""")
_TREATMENT = _any_of(r"\bTREAT ADMISSION DISCHARGE TRANSFER BEHANDLUNG")
"""A subject too, but not beside "opt-out": sharing is for treatment, and she signs that at an admission."""
_RECORDS = _any_of(r"""
    \bRECORDS?\b \bDATA\b \bRESULTS?\b \bNOTES\b \bCHART\b HISTORY SUMMARY
    \bINFORMATION(?!_(?:SHEET|LEAFLET|STATEMENT|AND_CONSENT)) DATEN BEFUND UNTERLAGEN ARZTBRIEF
""")
_EXCHANGE = _any_of("EXCHANGE AUSTAUSCH")
_JOINING = re.compile(r"\b(?:AND ?/ ?OR|UND ?/ ?ODER|OR|UND|ODER)\b|&|/")
_USE_OR = re.compile(r"\bUSE OR (?=DISCLOS)")
"""To "use or disclose" for research is one subject. Beside a treatment, it may be two."""
_OPT_OUT = _any_of("OPT(?:ED|ING)?_?OUT WIDERSPRUCH")
_REFUSAL = _any_of(r"""
    REFUS DECLIN DISSENT \bOBJECT(?:ION|S|ED)?\b OPPOS \bDEN(?:Y|IAL|IED) REVO[CK] WITHDRAW WITHH[EO]LD PROHIBIT FORBID
    WIDERRUF ABLEHN VERWEIGER UNTERSAG
""")
_NEGATION = _any_of(r"\b(?:NO|NOT|NON|NEVER|DON_?T|STOP|NICHT|NEIN)\b RESTRICT \bBLOCK EXCLU \bKEIN SPERR")
"""These refuse only beside a word for sharing. A "No-show policy" refuses nothing."""


def subject_of(names: Iterable[str]) -> Subject:
    """Return what a form with some names is about."""
    words = _words_of(names)
    if _NETWORK.search(words):
        return "sharing"
    may_be_unrelated = not _CLINICIANS.search(words)
    if _SHARING.search(words):
        is_for_others = all(map(_OTHER_AUDIENCE.search, words.split(" AND ")))
        return "unrelated" if may_be_unrelated and is_for_others else "sharing"
    if may_be_unrelated and (_OTHER_AUDIENCE.search(words) or _CHANNEL.search(words)):
        return "unrelated"
    may_be_unrelated &= not _RECORDS.search(words)
    if may_be_unrelated and _OTHER_SUBJECT.search(words):
        return "unrelated"
    if _OPT_OUT.search(words) or _EXCHANGE.search(words):
        return "sharing"
    return "unrelated" if may_be_unrelated and _TREATMENT.search(words) else "unknown"


def has_word_for_sharing(names: Iterable[str]) -> bool:
    """Tell whether a form is about a disclosure, to whomever."""
    return bool(_SHARING.search(_words_of(names)))


def may_refuse(names: Iterable[str], value: str, subject: Subject) -> bool:
    """Tell whether a form's names or its value have a word of refusal, such as a signed "Dissent"."""
    words = _words_of((*names, value))
    is_negated = subject == "sharing" and _NEGATION.search(words)
    return bool(value.upper() in ("N", "NO", "NEIN") or _OPT_OUT.search(words) or _REFUSAL.search(words) or is_negated)


def _words_of(names: Iterable[str]) -> str:
    """Each way of joining two subjects becomes ``AND``. The slashes of an address join nothing."""
    texts = [name.upper() for name in names]
    if not any(map(_TREATMENT.search, texts)):
        texts = [_USE_OR.sub("", text) for text in texts]
    texts = [text if "://" in text else _JOINING.sub(" AND ", text) for text in texts]
    return " ".join(re.findall(r"[^\W\d_]+", " ".join(texts)))
