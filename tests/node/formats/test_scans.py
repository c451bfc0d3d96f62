"""A scan is a page that a picture covers. A letter with a logo is judged by its words, and so is an X-ray."""

import json
from io import BytesIO
from zipfile import ZipFile

import pytest
from pypdf import PdfWriter
from pypdf.generic import ArrayObject, DecodedStreamObject, DictionaryObject, NameObject, NumberObject

from node.formats.analysis import large_files
from node.formats.analysis.classification import UNREAD, classify_resource
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.fhir.file_formats import read_file_as_resource
from tests.support.clinical_files import dicom, letter, zipped

TEXT = b"BT /F 9 Tf 30 825 Td (From: +1 555 0100  Page 1 of 1) Tj ET "
LOGO = b"q 120 0 0 60 450 760 cm /Picture Do Q "
PNG = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR"


def is_scan(content):
    return UNREAD in classify_resource(read_file_as_resource(content), None, 2027).guesses


def entries(**named):
    kinds = {str: NameObject, int: NumberObject, list: lambda each: ArrayObject(map(NumberObject, each))}
    return DictionaryObject({NameObject(f"/{k}"): kinds.get(type(v), lambda v: v)(v) for k, v in named.items()})


def pdf(*pages):
    writer = PdfWriter()

    def stream(data, **named):
        made = DecodedStreamObject()
        made.set_data(data)
        made.update(entries(**named))
        return writer._add_object(made)

    picture = stream(bytes(64), Subtype="/Image", Width=8, Height=8, ColorSpace="/DeviceGray", BitsPerComponent=8)
    inner = entries(XObject=entries(Picture=picture))
    form = stream(b"/Picture Do", Subtype="/Form", Matrix=[100, 0, 0, 100, 0, 0], Resources=inner)
    tile = stream(b"595 0 0 842 0 0 cm /Picture Do", PatternType=1, Resources=inner)
    for content in pages:
        page = writer.add_blank_page(595, 842)
        font = entries(Type="/Font", Subtype="/Type1", BaseFont="/Helvetica")
        resources = entries(
            Font=entries(F=font), XObject=entries(Picture=picture, Form=form), Pattern=entries(Tile=tile)
        )
        page.update(entries(Resources=resources, Contents=stream(content)))
    writer.write(file := BytesIO())
    return file.getvalue()


def rtf(body):
    return rb"{\rtf1\ansi %s}" % body


def rtf_picture(size):
    return rb"{\pict\pngblip%s %s}" % (size, PNG.hex().encode())


def word(body, picture=PNG):
    with ZipFile(file := BytesIO(), "w") as archive:
        archive.writestr("word/document.xml", body)
        archive.writestr("word/media/image1.png", picture)
    return file.getvalue()


def drawing(width_cm, height_cm):
    return f'<w:drawing><wp:extent cx="{width_cm * 360_000}" cy="{height_cm * 360_000}"/></w:drawing>'


def image(**elements):
    return dicom(BitsAllocated=8, PixelData=bytes(9000), **elements)


WORDS = "<w:p><w:r><w:t>Discharged in a cast.</w:t></w:r></w:p>"
RTF_LOGO = rtf_picture(rb"\picwgoal2400\pichgoal1200")
RTF_FIFTH = rtf_picture(rb"\picwgoal10000\pichgoal4000")
X_RAY = image(Modality="DX", StudyDescription="XR WRIST LEFT")

SCANS = {
    "PDF with a fax header": pdf(b"q 595 0 0 842 0 0 cm /Picture Do Q " + TEXT),
    "PDF in strips": pdf(b"q 595 0 0 80 0 0 cm /Picture Do Q " * 10 + TEXT),
    "PDF that is turned": pdf(b"q 0 842 -595 0 595 0 cm /Picture Do Q " + TEXT),
    "PDF whose form has the picture": pdf(b"q 5 0 0 8 0 0 cm /Form Do Q " + TEXT),
    "PDF whose pattern has the picture": pdf(b"/Pattern cs /Tile scn 0 0 595 842 re f " + TEXT),
    "PDF with an inline picture": pdf(b"q 595 0 0 842 0 0 cm BI /W 1 /H 1 /CS /G /BPC 8 ID \x80 EI Q " + TEXT),
    "PDF with a scanned enclosure": pdf(TEXT, b"595 0 0 842 0 0 cm /Picture Do"),
    "PDF with a page of curves": pdf(TEXT, b"10 10 m 20 40 l 30 10 l S"),
    "PDF with a page that has only a small picture": pdf(TEXT, LOGO),
    "RTF with a pasted page": rtf(rb"See below." + rtf_picture(rb"\picwgoal9000\pichgoal12000")),
    "RTF that states only pixels": rtf(rb"See below." + rtf_picture(rb"\picw1654\pich2339")),
    "RTF that states no size": rtf(rb"See below.{\pict\pngblip %s}" % (b"00" * 9000)),
    "RTF with a page in parts": rtf(b"See below." + RTF_FIFTH * 2),
    "RTF without text": rtf(RTF_LOGO),
    "RTF with an object": rtf(rb"See below.{\object{\objdata 0102}}"),
    "Word with a pasted page": word(WORDS + drawing(16, 22)),
    "Word without text": word(drawing(4, 2)),
    "Word whose second picture states no size": word(WORDS + drawing(4, 2) + '<v:imagedata r:id="rId5"/>'),
    "an attached picture": json.dumps(letter(PNG)).encode(),
    "DICOM without a description": image(Modality="DX"),
    "DICOM of a document": image(Modality="DOC", StudyDescription="Referral"),
    "DICOM of paper in an examination": image(Modality="CT", ConversionType="SD", StudyDescription="CT HEAD"),
    "an archive with an X-ray and a picture": zipped(X_RAY, PNG),
}
READABLE = {
    "PDF with a logo": pdf(LOGO + TEXT, LOGO + TEXT),
    "PDF whose form has the logo": pdf(b"/Form Do " + TEXT),
    "PDF with a blank page": pdf(TEXT, b"", b"BT /F 9 Tf ( ) Tj ET"),
    "RTF with a logo": rtf(RTF_LOGO + b"Discharged."),
    "RTF with a large logo that is scaled down": rtf(rtf_picture(rb"\picw2000\pich900\picscalex9\picscaley9") + b"Ok"),
    "RTF with a tiny picture that states no size": rtf(rtf_picture(b"") + b"Discharged."),
    "RTF with a letterhead on each page": rtf(rb"%sOne\page %sTwo" % (RTF_FIFTH, RTF_FIFTH)),
    "RTF that repeats a picture for old programs": rtf(rb"{\*\shppict%s}{\nonshppict%s}Ok" % (RTF_FIFTH, RTF_FIFTH)),
    "Word with a logo": word(drawing(4, 2) + WORDS),
    "an X-ray": X_RAY,
    "an ECG that only its series describes": dicom(Modality="ECG", SeriesDescription="12 leads"),
    "a disc with its index": zipped(dicom(DirectoryRecordSequence=[]), X_RAY),
}


@pytest.mark.parametrize("name", SCANS)
def test_a_scan_is_not_judged_by_the_words_around_it(name):
    assert is_scan(SCANS[name])


@pytest.mark.parametrize("name", READABLE)
def test_a_letter_or_an_examination_is_judged_by_its_words(name):
    assert not is_scan(READABLE[name])


@pytest.mark.parametrize(
    ("content", "expected"),
    [(X_RAY, False), (zipped(*[X_RAY] * 5), False), (zipped(X_RAY, b"words " * 900, *[X_RAY] * 3), True)],
    ids=["image", "study", "study with a text that is cut"],
)
def test_a_large_examination_is_judged_by_its_description_if_only_pixels_are_left_out(content, expected, monkeypatch):
    monkeypatch.setattr(large_files, "RESOURCE_BYTES_MAX", 1000)
    monkeypatch.setattr(large_files, "HEAD_BYTES", 800)

    resource = read_stream_as_resource(content[at : at + 500] for at in range(0, len(content), 500))

    assert len(resource["data"]) != len(content)
    assert (UNREAD in classify_resource(resource, None, 2027).guesses) == expected
