"""The media types of usual clinical files. The table is fixed: that of the system also has programs and web pages."""

from pathlib import PurePath

_OFFICE = "application/vnd.openxmlformats-officedocument"
_BY_SUFFIX = {
    ".csv": "text/csv",
    ".dcm": "application/dicom",
    ".docx": f"{_OFFICE}.wordprocessingml.document",
    ".hl7": "x-application/hl7-v2+er7",
    ".jpg": "image/jpeg",
    ".jpeg": "image/jpeg",
    ".json": "application/json",
    ".md": "text/markdown",
    ".mp4": "video/mp4",
    ".odt": "application/vnd.oasis.opendocument.text",
    ".pdf": "application/pdf",
    ".png": "image/png",
    ".rtf": "application/rtf",
    ".tiff": "image/tiff",
    ".tif": "image/tiff",
    ".tsv": "text/tab-separated-values",
    ".txt": "text/plain",
    ".xlsx": f"{_OFFICE}.spreadsheetml.sheet",
    ".xml": "application/xml",
    ".zip": "application/zip",
}


def media_type_of_name(name: str) -> str:
    """Return the media type that a file's extension stands for; empty if it is unknown."""
    return _BY_SUFFIX.get(PurePath(name).suffix.lower(), "")


def suffix_of_media_type(media_type: str | None) -> str:
    """Return the usual extension of a media type; empty if it is unknown."""
    return next((suffix for suffix, known in _BY_SUFFIX.items() if known == media_type), "")
