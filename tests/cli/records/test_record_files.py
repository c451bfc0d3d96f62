"""An exported file has the extension of its type, and the folder lists what the senders have called the files."""

import pytest

from caretrace.client.media_types import choose_suffix
from cli.record_files import RecordFile, list_file_names


@pytest.mark.parametrize(
    ("beginning", "media_type", "name", "suffix"),
    [
        (b"{\\rtf1\\ansi", "application/rtf", "letter.rtf", ".rtf"),
        (b"{\\rtf1\\ansi", None, None, ".rtf"),
        (b"{see below}", "text/plain", None, ".txt"),
        (b"<5 mm", "text/plain", None, ".txt"),
        (b"<!DOCTYPE html>", None, None, ".html"),
        (b"<?xml version", None, None, ".xml"),
        (b'{"resourceType"', "application/fhir+json", None, ".json"),
        (b"%PDF-1.4", "text/html", "report.html", ".pdf"),
        (b"\xd0\xcf\x11\xe0", None, "Letter.DOC", ".doc"),
        (b"\0\0\0\x18ftypheic", "image/heic", None, ".heic"),
        (b"GIF89a", None, None, ".gif"),
        (b"MZ", "application/x-msdownload", "viewer.exe", ""),
    ],
)
def test_a_file_gets_the_extension_of_its_signature_or_else_of_what_its_sender_says(
    beginning, media_type, name, suffix
):
    assert choose_suffix(beginning, media_type, name) == suffix


def export(folder, names):
    for file in names:
        (folder / file).touch()
    unused = {"bytes": 0, "sha256": "", "commitment_key": "", "media_type": None, "withdrawn": None}
    list_file_names(folder, [RecordFile(file=file, name=name, **unused) for file, name in names.items()])


def test_the_list_of_names_has_the_named_files_of_all_exports_that_are_still_there(tmp_path):
    export(tmp_path, {"r-0.json": "result.json", "r-9.pdf": None})
    assert not (tmp_path / "names.txt").exists()
    export(tmp_path, {"r-1.rtf": "Brief für Müller.rtf", "r-2.pdf": "scan.pdf"})
    (tmp_path / "r-2.pdf").unlink()

    export(tmp_path, {"r-3.gif": "wound.gif"})

    assert (tmp_path / "names.txt").read_text("utf-8") == "r-1.rtf\tBrief für Müller.rtf\nr-3.gif\twound.gif\n"


def test_an_export_keeps_what_its_user_has_written_into_a_file_of_that_name(tmp_path):
    own = "Müller\tward 3\nJones\n".encode("cp1252")
    (tmp_path / "names.txt").write_bytes(own)

    export(tmp_path, {"r-1.pdf": "scan.pdf"})

    assert (tmp_path / "names.txt").read_bytes() == own + b"r-1.pdf\tscan.pdf\n"
