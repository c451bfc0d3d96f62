"""The five recipes, pasted into a terminal. ``RENEW_OUTPUTS=1`` writes what they print into their page."""

import os
import re
import shlex
import subprocess
from string import Template

import pytest

from tests.support.documented_commands import BLOCK, PROMPTED, type_in_a_terminal
from tests.support.running_network import RunningNetwork, remove
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.cluster

PAGE = ROOT / "docs" / "recipes.md"
SECTIONS = {
    section.partition("\n")[0]: {language: text for _, language, text in BLOCK.findall(section)}
    for section in PAGE.read_text("utf-8").split("\n## ")
}
SET_UP = SECTIONS["Before the first recipe"]["sh"]
RECIPES = [title for title, blocks in SECTIONS.items() if "console" in blocks]
ASSIGNMENT = re.compile(r"(\w+)=(\S+)")
TRANSACTION = re.compile(r"\b[0-9a-f]{12}\b")
VARYING = (
    r"\b[a-z]-[a-z2-7]{10}\b",
    r"\d{4}-\d\d-\d\d",
    r"\b\d\d? [A-Z][a-z]{2}\b( \d{4})?",
    r"\d\d:\d\d(:\d\d)?",
    r"(?<=block )\d+",
    r"(?<=signed by )\d",
)


@pytest.fixture(scope="module")
def paste(tmp_path_factory):
    """Gives a function that pastes a block, and returns what each of its lines has printed."""
    network = RunningNetwork(tmp_path_factory.mktemp("recipes") / "caretrace-testnet")
    variables = {}

    def run(line):
        if assigned := ASSIGNMENT.fullmatch(line):
            variables[assigned[1]] = assigned[2]
            return ""
        command = Template(line).substitute(variables)
        if shlex.split(command)[0] != "caretrace":
            return subprocess.check_output(["sh", "-c", command], cwd=network.folder.parent, text=True)
        done = type_in_a_terminal(network, command)
        assert done.returncode == 0, f"{line}\n{done.stdout}"
        return done.stdout

    def paste_block(block):
        return {line: run(line) for line in block.splitlines()}

    try:
        paste_block(SET_UP)
        yield paste_block
    finally:
        remove(network)


def words_that_stay(text):
    """A longer date moves the ends of lines and the columns of tables, so only the words count."""
    kept = []
    for paragraph in TRANSACTION.sub("", text).split("\n\n"):
        words = re.sub("|".join(VARYING), "", " ".join(paragraph.split())).split()
        # In a trail, two columns wrap side by side, so their words change places too.
        kept += sorted(words) if paragraph.startswith("TIME (") else words
    return kept


def test_there_are_five_recipes_of_at_most_ten_commands():
    assert len(RECIPES) == 5
    assert max(len(SECTIONS[title]["sh"].splitlines()) for title in RECIPES) <= 10


@pytest.mark.parametrize("title", RECIPES)
def test_a_recipe_prints_what_its_page_shows(paste, title):
    documented = SECTIONS[title]["console"]

    printed = paste(SECTIONS[title]["sh"])

    shown = "".join(f"$ {command}\n{printed[command]}" for command, _ in PROMPTED.findall(documented))
    if os.environ.get("RENEW_OUTPUTS"):
        PAGE.write_text(PAGE.read_text("utf-8").replace(documented, shown), "utf-8")
    else:
        assert words_that_stay(shown) == words_that_stay(documented), shown
