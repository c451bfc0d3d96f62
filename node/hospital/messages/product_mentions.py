"""Tells whether a record already names a recalled product, so that the recall reveals no other medicine or implant.

It compares what is written, and knows no brands. A shared word is not enough: sodium chloride is no sodium valproate.
"""

import re
from typing import Any

from node.formats.fhir.elements import texts_at
from node.hospital.supply_chain.labels import normalise_lot
from node.summary_definition import PRODUCT_FAMILIES, SALTS

_CONCEPTS = ("medicationCodeableConcept", "code", "type", "vaccineCode")
_NAME_PATHS = (
    *(f"{concept}.{name}" for concept in _CONCEPTS for name in ("text", "coding.display", "coding.code")),
    *("medicationReference.display", "device.display", "deviceName.name", "manufacturer", "modelNumber"),
    "udiCarrier.deviceIdentifier",
)
_LOT_PATHS = ("lotNumber", "batch.lotNumber")
_LOT_LENGTH_MIN = 4
"""Two products may well share a shorter lot."""
_WORD_OR_GTIN = re.compile(r"[^\W\d_]\w*|[1-9]\d{6,}")
_UNITS_AND_FORMS = frozenset(
    {"g", "mg", "mcg", "μg", "ml", "iu", "ie", "units", "mm", "cm", "usp", "gtin"}
    | {"tablet", "tablets", "capsule", "capsules", "film", "coated", "oral", "solution", "for", "injection"}
    | {"tablette", "tabletten", "filmtabletten", "kapseln", "hartkapseln", "lösung", "injektionslösung"}
)


def mentions_product(resource: dict[str, Any], product: str, lot: str) -> bool:
    """Tell whether a resource states a product's lot, or its whole name apart from strength, form and salt."""
    lot = normalise_lot(lot)
    if len(lot) >= _LOT_LENGTH_MIN and lot in map(normalise_lot, _texts(resource, _LOT_PATHS)):
        return True
    name = _identifying_words(product)
    return bool(name) and name.issubset(_words(" ".join(_texts(resource, _NAME_PATHS))))


def _identifying_words(product: str) -> set[str]:
    words = [word for word in _words(product) if word not in _UNITS_AND_FORMS]
    if not words or words[0] in PRODUCT_FAMILIES:
        return set(words)  # Only the salt tells calcium acetate from calcium citrate.
    return set(words).difference(SALTS)


def _words(text: str) -> list[str]:
    return _WORD_OR_GTIN.findall(text.casefold())


def _texts(resource: dict[str, Any], paths: tuple[str, ...]) -> list[str]:
    return [text for path in paths for text in texts_at(resource, path, f"contained.{path}")]
