"""The operator lists and answers the questions about the hospital's forms and flags."""

import pytest

from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow

SETTINGS = 'patient_number_system = "urn:oid:2.999.1"\nregister_without_key = true\n'
MESSAGE = "MSH|^~\\&|EHR|N|CT|N|20260301120000||ADT^A08|1|P|2.6\rPID|1||4711^^^&2.999.1&ISO^MR||Sommer^Pia||19800101|F"


def test_an_answer_that_opens_charts_says_how_many_and_needs_a_yes(tmp_path):
    with operated(tmp_path, names=("north",), settings=SETTINGS) as network:

        def run(*words, exit_code=0):
            result = network.run(*words, "--node", "north")
            assert result.exit_code == exit_code, result.output
            return " ".join(result.output.split())

        network.ask("key", "new", "pia", "--no-passphrase")
        run("patient", "register", "pia")
        run(
            "patient",
            "name",
            "4711",
            "--given",
            "Pia",
            "--family",
            "Sommer",
            "--born",
            "1980-01-01",
            "--patient",
            "pia",
        )
        (tmp_path / "a08.hl7").write_text(f"{MESSAGE}\rARV|1|A|LOC\rCON|1|F3{'|' * 9}R")
        run("record", "import", str(tmp_path / "a08.hl7"), "--patient", "pia")

        assert "flag ARV-3 LOC 1 1 in doubt -" in run("officer", "questions")
        assert "unrelated it is not about sharing 1 0 0" in run("officer", "questions", "arv-3 loc")
        assert "closed, protected, unrelated, desk" in run("officer", "answer", "ARV-3 LOC", "opt-in", exit_code=2)
        assert "no such question" in run("officer", "answer", "F17", "opt-in", exit_code=1)
        assert "opens up to 1 chart" in run("officer", "answer", "ARV-3 LOC", "unrelated", exit_code=2)

        assert "stores up to 1 opt-out" in run("officer", "answer", "F3", "opt-in", exit_code=2)

        run("officer", "answer", "ARV-3 LOC", "unrelated", "--yes", "--by", "Olga Lind")

        _, asked = network.ask("officer", "questions", "--node", "north")["questions"]
        assert (asked["answer"], asked["answered_by"], asked["now"]) == ("unrelated", "Olga Lind", {"nothing": 1})
        assert f"answer {asked['question']}: unrelated" in run("officer", "notes", "--from", "1d")
