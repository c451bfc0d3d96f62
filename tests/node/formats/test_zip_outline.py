"""A streamed archive keeps what precedes the pixels of each image, however it was packed."""

from io import BytesIO
from random import Random
from zipfile import ZIP_BZIP2, ZIP_DEFLATED, ZIP_STORED, ZipFile

import pytest

from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.analysis.zip_outline import ZipOutline
from node.formats.conversion.dicom_studies import convert_studies
from tests.support.clinical_files import dicom, zipped

TITLES = ("CT head", "CT chest")


class Pipe(BytesIO):
    """A PACS that streams an archive writes each size after its file."""

    def seek(self, *_):
        raise OSError


def image(title, **more):
    return dicom(StudyDescription=title, BitsAllocated=8, **more)


def study(method=ZIP_DEFLATED, target=BytesIO, is_zip64=False):
    file = target()
    with ZipFile(file, "w", method) as archive:
        for title in TITLES:
            with archive.open(title, "w", force_zip64=is_zip64) as member:
                member.write(image(title, PixelData=Random(0).randbytes(40_000)))
    return file.getvalue()


def outline_of(content, piece_bytes=7):
    outline = ZipOutline(2000)
    for at in range(0, len(content), piece_bytes):
        outline.add(content[at : at + piece_bytes])
    return outline


@pytest.mark.parametrize("piece_bytes", [7, 1 << 20])
@pytest.mark.parametrize("is_zip64", [False, True])
@pytest.mark.parametrize(("method", "target"), [(ZIP_STORED, BytesIO), (ZIP_DEFLATED, BytesIO), (ZIP_DEFLATED, Pipe)])
def test_each_image_loses_only_its_pixels(method, target, is_zip64, piece_bytes):
    outline = outline_of(study(method, target, is_zip64), piece_bytes)

    shortened = ZipFile(BytesIO(outline.to_bytes()))

    assert [*map(shortened.read, shortened.namelist())] == [*map(image, TITLES)]
    assert (outline.is_complete, outline.wants_more) == (True, False)


@pytest.mark.parametrize(("method", "target"), [(ZIP_BZIP2, BytesIO), (ZIP_STORED, Pipe)])
def test_an_archive_that_cannot_be_followed_is_incomplete(method, target):
    assert not outline_of(study(method, target)).is_complete


def test_an_archive_is_not_unpacked_beyond_a_hundred_times_its_size(monkeypatch):
    monkeypatch.setattr("node.formats.analysis.zip_outline.RESOURCE_BYTES_MAX", 10_000)

    assert not outline_of(zipped(bytes(1 << 20))).is_complete


def test_a_large_archive_can_be_skipped_without_reading_its_end(monkeypatch):
    monkeypatch.setattr("node.formats.analysis.large_files.RESOURCE_BYTES_MAX", 10_000)
    chunks = iter((study()[:20_000], b"end"))

    assert read_stream_as_resource(chunks, skips_large_zip=True) is None
    assert [*chunks] == [b"end"]
    assert read_stream_as_resource([zipped(image("CT head"))], skips_large_zip=True)


def test_the_unread_rest_of_a_study_is_a_gap():
    found = convert_studies(outline_of(study()[:60_000]).to_bytes())

    assert [each.resource["description"] for each in found.facts] == ["CT head"]
    assert "DiagnosticReport" in {each.type for each in found.gaps}
