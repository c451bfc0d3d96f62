"""A patient's rows leave a table in whichever form it was saved, or the table is not called clean."""

from io import BytesIO

import pytest

from caretrace.client.saved_tables import copy_only_patients, count_lines

ADA = "p00000000000000aa"
BEA = "p00000000000000bb"
TABLES = {
    "as exported": ("patient,value\n", f"{ADA},1\n", f"{BEA},2\n"),
    "semicolons and quotes": ('"patient";"value"\n', f'"{ADA}";"1,5"\n', f'"{BEA}";"2,5"\n'),
    "tabs": ("patient\tvalue\n", f"{ADA}\t1\n", f"{BEA}\tä\n"),
    "an index first": (",value,Patient\n", f"0,1,{ADA.upper()}\n", f"1,2,{BEA}\n\n"),
    "a note of two lines": ("patient,note\n", f'{ADA},"her\nvalue"\n', f'{BEA},"like\n{ADA}"\n'),
}
RESOURCES = ("", f'{{"resourceType":"Patient","id":"{ADA}"}}\n', f'{{"subject":{{"reference":"Patient/{BEA}"}}}}\n')
ENCODINGS = [("utf-8", ""), ("cp1252", ""), ("utf-16-le", "")]
ENCODINGS += [(each, "\ufeff") for each in ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")]


def without_ada(path, content):
    path.write_bytes(content)
    is_clean = copy_only_patients(path, {BEA}, copy := BytesIO())
    return copy.getvalue(), is_clean


@pytest.mark.parametrize("form", [*TABLES, "ndjson"])
def test_her_rows_go_and_all_other_bytes_stay(tmp_path, form):
    heading, hers, others = TABLES.get(form, RESOURCES)
    path = tmp_path / ("Patient.ndjson" if form == "ndjson" else "Patient.csv")
    for encoding, mark in ENCODINGS:
        for end in ("\n", "\r\n", "\r"):
            before, after = ((mark + heading + rows).replace("\n", end) for rows in (hers + others, others))

            assert without_ada(path, before.encode(encoding)) == (after.encode(encoding), True), (encoding, end)
            assert form != "ndjson" or count_lines(path) == 2


@pytest.mark.parametrize(
    ("name", "content", "removed"),
    [
        ("a.csv", f"measure,{ADA},{BEA}\nvalue,1,2\n".encode(), ""),
        ("a.csv", f"{ADA},1\n{BEA},2\n".encode(), ""),
        ("a.csv", f'patient,note\n{BEA},"open\n{ADA},1\n'.encode(), ""),
        ("a.csv", f"patient,value\n{ADA},1\n,3\n".encode(), f"{ADA},1\n"),
        ("a.csv", b"patient,value\n17,1\n", ""),
        ("a.csv", f"patient\n{ADA}\n".encode("utf-16") + b"\0", ""),
        ("a.ndjson", f'{{\n"resourceType": "Patient",\n"id": "{ADA}"\n}}\n'.encode(), ""),
    ],
    ids=["transposed", "no heading", "open quote", "empty cell", "renumbered", "cut off", "indented"],
)
def test_a_table_with_a_row_of_an_unknown_patient_is_not_clean(tmp_path, name, content, removed):
    assert without_ada(tmp_path / name, content) == (content.replace(removed.encode(), b""), False)
