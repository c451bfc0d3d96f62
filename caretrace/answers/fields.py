"""The types of fields that all responses share."""

from datetime import datetime
from typing import Annotated

from msgspec import Meta, UnsetType

type Omittable[T] = T | UnsetType
"""A field that the JSON lacks while it is ``UNSET``, which counts as false. ``None``, in contrast, is ``null``."""

Did = Annotated[str, Meta(description="a person's DID")]
Id = Annotated[str, Meta(description="a typed id, such as r-… for a record")]
Hex = Annotated[str, Meta(description="bytes in hexadecimal")]
Time = Annotated[str, Meta(extra_json_schema={"format": "date-time"})]


def moment_in(time: Time | None) -> datetime | None:
    """Return a time of a response as a ``datetime`` in UTC."""
    return None if time is None else datetime.fromisoformat(time)
