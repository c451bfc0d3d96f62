"""The tour's page has a sentence, in each language, for everything that its server can report."""

import re

from testnet.tour.week import CHAPTERS
from tests.support.source_tree import ROOT

FOLDER = ROOT / "testnet" / "tour"


def places_by_key(language: str) -> dict[str, set[str]]:
    text = (FOLDER / "web" / f"words_{language}.js").read_text("utf-8")
    sentences = re.findall(r"^  '([\w.]+)': (.*)$", text, re.MULTILINE)
    return {key: set(re.findall(r"\{(\w+)\}", said)) for key, said in sentences}


def test_both_languages_have_the_same_sentences_and_places() -> None:
    assert places_by_key("en") == places_by_key("de") != {}


def test_each_event_and_each_chapter_has_a_sentence() -> None:
    kinds = re.findall(r'Event\("(\w+)"', (FOLDER / "steps.py").read_text("utf-8"))
    needed = {f"tour.event.{kind}" for kind in kinds} | {f"tour.chapter.{name}" for name in CHAPTERS}

    assert needed == {key for key in places_by_key("en") if key.startswith(("tour.event.", "tour.chapter."))}
