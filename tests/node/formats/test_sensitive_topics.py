"""Which sensitive topics are recognised in records that nobody labelled, and in which kinds of files."""

import json
from base64 import b64encode
from io import BytesIO
from itertools import product
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import pytest

from node.formats.analysis.classification import _PIECE, UNREAD, Classification, classify_resource
from node.formats.analysis.sensitive_topics import PIECE_CHARACTERS, RULES, find_sensitive_topics
from node.formats.fhir.file_formats import read_file_as_resource
from tests.support.fixtures.sensitive_topics_fixtures import pdf

ICD_10_CM = "urn:oid:2.16.840.1.113883.6.90"


def filed(content: dict[str, Any] | bytes) -> Classification:
    resource = read_file_as_resource(content if isinstance(content, bytes) else json.dumps(content).encode())
    assert resource is not None
    return classify_resource(resource, None, 2027)


def coded(system: str, code: str) -> dict[str, Any]:
    return {"resourceType": "Condition", "code": {"coding": [{"system": system, "code": code}]}}


def named(text: str, kind: str = "Observation") -> dict[str, Any]:
    return {"resourceType": kind, "code": {"text": text}}


@pytest.mark.parametrize(
    ("resource", "labels"),
    [
        (coded(ICD_10_CM, "b20"), ("HIV",)),
        (coded("urn:local", "F32.1"), ("PSY",)),
        (coded("http://fhir.de/CodeSystem/bfarm/icd-10-gm", "F32.-"), ("PSY",)),
        (coded(ICD_10_CM, "B20   "), ("HIV",)),
        (coded("http://hl7.org/fhir/sid/icd-9-cm", "042"), ("HIV",)),
        (coded("http://hl7.org/fhir/sid/icd-9-cm", "311"), ("PSY",)),
        (coded("http://hl7.org/fhir/sid/icd-9-cm", "31.1"), ()),
        (coded("http://loinc.org", "25836-8"), ("HIV",)),
        (coded("http://hl7.org/fhir/sid/icd-10-cm", "F17.210"), ()),
        (coded("http://www.cms.gov/Medicare/Coding/ICD10-PCS", "F07M6ZZ"), ()),
        (coded("urn:ward", "F20"), ()),
        (coded(ICD_10_CM, "T39.1X2A"), ("PSY",)),
        (coded(ICD_10_CM, "T39.1X1A"), ()),
        (coded(ICD_10_CM, "T33.012A"), ()),
        (coded("http://www.cms.gov/Medicare/Coding/ICD10", "HZ2ZZZZ"), ("SUD",)),
        (coded("https://www.cms.gov/Medicare/Coding/HCPCSReleaseCodeSets", "G2070"), ("OPIOIDUD",)),
        (coded("https://www.cms.gov/Medicare/MS-DRG-Classifications-and-Software", "885"), ("PSY",)),
        (named("Dolutegravir 50 mg"), ("HIV",)),
        (named("AIDS"), ("HIV",)),
        *((coded("urn:lab", code), ("HIV",)) for code in ("HIVPCR", "hivab", "HIVVL", "HIV1RNA", "HIVEIA")),
        (coded("urn:lab", "HIVES"), ()),
        (named("CT/NG NAAT"), ("STD",)),
        (named("CT: NG tube in the stomach"), ()),
        (named("Wears hearing aids"), ()),
        (named("Hives"), ()),
        (named("Posttraumatische Belastungsstörung"), ("PSY",)),
        (named("ST segment depression"), ()),
        (named("ST-T depression in V4"), ()),
        (named("Bipolare Störung"), ("PSY",)),
        (named("Bipolar 1 disorder"), ("PSY",)),
        (named("Disturbo affettivo bipolare"), ("PSY",)),
        (named("Blutstillung durch bipolare Koagulation"), ()),
        (named("WEARS HEARING AIDS"), ()),
        (named("Non-alcoholic fatty liver disease"), ()),
        (named("Nicht-alkoholische Fettleber"), ()),
        (named("Alcoholic cirrhosis"), ("ETHUD",)),
        (named("The falciform ligament was divided"), ()),
        (named("Anemia falciforme"), ("SICKLE",)),
        (named("Interruption of treatment"), ()),
        (named("Interruptio graviditatis"), ("PREGNANT", "SEX")),
        (named("Alkoholabhängigkeit"), ("ETHUD",)),
        (named("Persoenlichkeitsstoerung"), ("PSY",)),
        (named("Buprenorphin 8 mg"), ("OPIOIDUD",)),
        (named("Morphine 10 mg"), ()),
        (named("Urine drug screen"), ("SUD",)),
        (named("Gonorrhoea"), ("STD",)),
        (named("Sickle cell disease"), ("SICKLE",)),
        (named("Uncinectomy with a sickle knife"), ()),
        (named("Huntington disease"), ("GDIS",)),
        (named("Admitted to Huntington Hospital"), ()),
        (named("Oilseed rape pollen IgE"), ()),
    ],
)
def test_topics_are_recognised_by_diagnoses_tests_medicines_and_words(
    resource: dict[str, Any], labels: tuple[str, ...]
) -> None:
    assert filed(resource).labels == labels


def test_usual_names_get_their_labels_and_names_that_only_look_like_them_get_none() -> None:
    names = json.loads(Path(__file__).with_name("topic_names.json").read_text("utf-8"))
    expected = {name: tuple(labels.split()) for labels, listed in names.items() for name in listed}

    assert {name: filed(named(name)).labels for name in expected} == expected


@pytest.mark.parametrize(
    ("text", "topics"),
    [
        ("Denies anxiety or depression", ""),
        ("No history of alcohol abuse", ""),
        ("Denies chest pain, takes sertraline", "PSY"),
        ("Denies anxiety. Takes sertraline", "PSY"),
        ("No improvement on lithium", "PSY"),
        ("Depression, anxiety: none", "PSY"),
        ("Alcohol abuse: none since 2019", "ETHUD"),
        ("Methadone declined", "OPIOIDUD"),
        ("HIV: none", "HIV"),
    ],
)
def test_a_denial_removes_a_label_only_if_the_sentence_says_nothing_else(text: str, topics: str) -> None:
    assert find_sensitive_topics(text, ()) == {*topics.split()}


@pytest.mark.parametrize(
    ("sensitive", "harmless"),
    [
        ("Yasmin 28 tablets", "Yasmin Khan"),
        ("Lynch syndrome", "Dr. Lynch"),
        ("STD screening", "std. bicarbonate"),
        ("SUD, in remission", "Klinikum Süd"),
        ("Dependence on\nalcohol", "Dependence on insulin. Alcohol: two units"),
        ("Ritonavir 100 mg", "Nirmatrelvir and ritonavir"),
        ("HPV DNA in cervix", "HPV, quadrivalent"),
        ("Behavioural disorder", "Behaviour of the tumour"),
        ("Preterm labour", "Befund aus dem Labor"),
    ],
)
def test_a_word_with_two_meanings_counts_by_the_words_around_it(sensitive: str, harmless: str) -> None:
    assert (bool(filed(named(sensitive)).labels), filed(named(harmless)).labels) == (True, ())


def test_words_of_two_elements_are_not_read_as_one_sentence() -> None:
    assert filed(named("Alcohol") | {"valueString": "withdrawal"}).labels == ()


def test_every_listed_phrase_can_be_found() -> None:
    missed = []
    for topic, rules in RULES.items():
        for rule in rules:
            for entry in rule.words.split(","):
                for phrase in product(*(word.split("/") for word in entry.split())):
                    text = " ".join((*phrase, rule.near.split(",")[0].partition("/")[0])).replace("*", "x")
                    missed += [] if topic in find_sensitive_topics(text, ()) else [text]

    assert missed == []


@pytest.mark.parametrize(
    "fields",
    [
        {"text": {"div": "<div>Known <b>H</b>IV infection</div>"}},
        {"text": {"div": "<p><![if !supportLists]>o<![endif]>HIV positive</p>"}},
        {"text": {"div": "H<!--[if !supportAnnotations]--><!--[endif]-->IV infection"}},
        {"text": {"div": "<title><b>H</b>IV infection</title>"}},
        {"note": [{"text": "HIV-positiv seit 2012"}]},
        {"contained": [named("Genvoya", "Medication")]},
        {"reasonReference": [{"reference": "Condition/5", "display": "HIV infection"}]},
        {
            "presentedForm": [
                {"contentType": "text/plain", "data": b64encode("Diagnose: HIV".encode("utf-16")).decode()}
            ]
        },
        {"entry": [{"resource": {"resourceType": "Bundle", "entry": [{"resource": named("HIV 1 Ab")}]}}]},
    ],
)
def test_topics_are_found_wherever_a_resource_says_them(fields: dict[str, Any]) -> None:
    assert filed({"resourceType": "DiagnosticReport"} | fields).labels == ("HIV",)


def word(text: str) -> bytes:
    file = BytesIO()
    with ZipFile(file, "w") as archive:
        runs = "</w:t></w:r><w:r><w:t>".join(text)
        archive.writestr(
            "word/document.xml", f"<w:p><w:r><w:t>Brief</w:t></w:r></w:p><w:p><w:r><w:t>{runs}</w:t></w:r></w:p>"
        )
    return file.getvalue()


@pytest.mark.parametrize(
    "letter",
    [
        b"Diagnose: HIV-Infektion",
        b"\xef\xbb\xbfDiagnose: HIV",
        b"MSH|^~\\&|LAB\rOBX|1|ST|7917-8^HIV 1 Ab^LN||Reactive\r",
        rb"{\rtf1\ansi Diagnose: {\b HIV}-Infektion}",
        b"<html><p>HIV</p></html>",
        b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1" + bytes(64) + "Diagnose: HIV".encode("utf-16-le") + bytes(9),
        word("HIV"),
        pdf("HIV infection"),
    ],
    ids=("text", "with a mark", "HL7", "RTF", "HTML", "old Word", "Word", "PDF"),
)
def test_letters_are_read_as_hospitals_have_them(letter: bytes) -> None:
    result = filed(letter)

    assert (result.labels, UNREAD in result.guesses) == (("HIV",), False)


def test_a_letter_in_which_no_tag_ends_is_read_at_once() -> None:
    assert filed(b"HIV" + b" <b " * 200_000).labels == ("HIV",)


@pytest.mark.parametrize("scan", [pdf(""), pdf("x")[:200], word("")[:40]], ids=("scan", "cut PDF", "cut Word"))
def test_a_scan_or_a_damaged_letter_is_named_so_that_somebody_labels_it(scan: bytes) -> None:
    assert UNREAD in filed(scan).guesses


def test_a_picture_says_nothing() -> None:
    assert read_file_as_resource(b"\xff\xd8\xff\xe0\x00\x10JFIF" + bytes(99)) is None


@pytest.mark.parametrize(
    ("name", "is_genetic"),
    [
        ("HLA-B27", True),
        ("CYP2C19 *2/*2", True),
        ("APOE e4/e4", True),
        ("c.68_69delAG", True),
        ("p.(Arg506Gln)", True),
        ("HLA-DQ2", True),
        ("HLA-Antikörper", False),
        ("see p.12", False),
        ("Prothrombin G20210A", True),
        ("Chronisches Leiden", False),
        ("SARS-CoV-2 RNA", False),
    ],
)
def test_genetic_tests_are_known_by_genes_and_variants(name: str, is_genetic: bool) -> None:
    assert ("genetics" in filed(named(name)).categories) is is_genetic


@pytest.mark.parametrize("length", [0, _PIECE - 6, 3 * _PIECE])
def test_a_genetic_test_is_found_anywhere_in_a_long_text(length: int) -> None:
    assert "genetics" in filed(named("x " * (length // 2) + "factor V Leiden found")).categories


def test_genetics_is_found_in_a_report_that_says_it_in_its_text_alone() -> None:
    text = {"div": "<div>Heterozygote Mutation im BRCA1-Gen</div>"}

    assert filed({"resourceType": "DiagnosticReport", "text": text}).categories == ("genetics", "laboratory")


@pytest.mark.parametrize(
    ("filler", "words", "topics"),
    [
        ("Pulse regular. ", "acquired immune deficiency", {"HIV"}),
        ("Pulse regular. ", "ST depression", set()),
        ("17,4.2,shiv\n", "acquired immune deficiency", {"HIV"}),
        ("17,4.2,shiv\n", "pulse", set()),
        ("pulse ", "acquired immune deficiency", {"HIV"}),
    ],
)
def test_a_phrase_counts_alike_wherever_a_long_text_is_divided(filler: str, words: str, topics: set[str]) -> None:
    for border in (PIECE_CHARACTERS // 2, PIECE_CHARACTERS - 2_000, PIECE_CHARACTERS):
        for count in range((border - 30) // len(filler), border // len(filler) + 2):
            text = f"{filler * count}{words} {filler * (PIECE_CHARACTERS // len(filler))}"

            assert find_sensitive_topics(text, ()) == topics, (border, count)
