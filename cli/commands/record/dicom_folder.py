"""Packs a folder with a DICOM study into one file."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryDirectory
from zipfile import ZIP_DEFLATED, ZipFile

from caretrace.client.errors import usage_error
from caretrace.paths import is_file, rglob
from node.formats.analysis.large_files import HEAD_BYTES
from node.formats.analysis.zip_outline import ZipOutline
from node.formats.fhir.file_formats import BEGINNING_BYTES, RESOURCE_BYTES_MAX, is_dicom


@contextmanager
def pack_study(folder: Path) -> Iterator[Path]:
    """Yield a temporary zip archive of all files in a folder. The same files give the same archive.

    Raises:
        CareTraceError: the folder has no DICOM file, or is so large that the node would not check its patient.
    """
    paths = sorted(each for each in rglob(folder, "*") if is_file(each))
    if not any(map(_is_dicom_file, paths)):
        hint = f"name its files, as in {folder / '*'}; for FHIR, C-CDA or HL7 v2, use caretrace record import"
        raise usage_error(f"{folder} is a folder without DICOM files", hint)
    with TemporaryDirectory() as temporary:
        packed = Path(temporary) / f"{folder.resolve().name}.zip"
        with ZipFile(packed, "w", ZIP_DEFLATED) as archive:
            for path in paths:
                name = path.relative_to(folder).as_posix()
                with path.open("rb") as file, archive.open(name, "w", force_zip64=True) as member:
                    copyfileobj(file, member)
        if packed.stat().st_size > RESOURCE_BYTES_MAX and not _is_read_completely(packed):
            raise usage_error(
                f"{folder} has too many files, or too much beside its images, to check the patient of each",
                "add each series by itself",
            )
        yield packed


def _is_read_completely(packed: Path) -> bool:
    outline = ZipOutline(HEAD_BYTES)
    with packed.open("rb") as file:
        while outline.wants_more and (piece := file.read(1 << 20)):
            outline.add(piece)
    return outline.is_complete


def _is_dicom_file(path: Path) -> bool:
    with path.open("rb") as file:
        return is_dicom(file.read(BEGINNING_BYTES))
