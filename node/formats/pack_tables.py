"""How spreadsheets of packs and lots name their columns, and what they do to their cells."""

# ruff: noqa: RUF001 - letters of other alphabets look like Latin ones.

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from unicodedata import combining, normalize

from caretrace.text import has_undecoded_bytes

# A long number that a spreadsheet has rounded, such as 1.2E+15. Its last digits are lost.
ROUNDED = re.compile(r"[0-9](?:[.,][0-9]+)?[eE]\+[0-9]+")
_MONTH = "(?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)"
DATED = re.compile(
    rf"[0-9]{{1,2}}-{_MONTH}(?:-[0-9]{{2,4}})?|{_MONTH}-[0-9]{{2}}|[0-9]{{1,2}}([./])[0-9]{{1,2}}\1[0-9]{{4}}"
    r"|(?:19|20)[0-9]{2}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])(?: [0-9:.]+)?"
)
"""What a spreadsheet turns serial numbers such as ``MAR1`` and ``1-3`` into."""
RULE = re.compile(r"[-=+:]{3,}")
"""Matches a cell of the line that some programs draw below the column names."""
# What people and programs write into a cell that has no value, in lower case.
NOTHING = ("", "-", "--", "?", "n/a", "na", "nan", "nil", "none", "null")

_COLUMN_NAMES = {
    "serial": """
        AI 21, S/N, SN, SNR, Serial, Serials, Serial No, Serial Nr, Serial Num, Serial Number, Serial Numbers,
        Serial Code, Unit Serial Number, Pack Serial Number, Seriennummer, Seriennummern, Serien-Nr, Seriennr,
        Serial-Nummer, Numéro de série, Numéros de série, N° de série, Nº de série, No de série, N° série, No série,
        Num série, N° serie, Número de serie, Números de serie, Nro de serie, Núm de serie, N.º de serie, Número serial,
        Número de série, Números de série, Numero di serie, Numeri di serie, N. di serie, Numero seriale, Seriale,
        Matricola, Serienummer, Serienummers, Serienr, Serienumre, Sarjanumero, Numer seryjny, Numery seryjne,
        Nr seryjny, Sériové číslo, Výrobní číslo, Sorozatszám, Număr de serie, Număr serial, Serijski broj,
        Serijska številka, Seri No, Seri numarası, Серийный номер, Серийные номера, Серийный №, Серийний номер,
        Серійний номер, Сериен номер, Серијски број, Σειριακός αριθμός, Αριθμός σειράς, 序列号, 序列號, シリアル番号,
        製造番号, 일련번호, الرقم التسلسلي, מספר סידורי""",
    "barcode": """
        UDI, UDI-PI, Barcode, Bar Code, Barcodes, DataMatrix, Data Matrix, 2D Code, Scan, Scans, EPC, SGTIN,
        EPC URI, Digital Link, Strichcode, Code-barres, Code à barres, Código de barras, Codice a barre, Streepjescode,
        Streckkod, Kod kreskowy, Čárový kód, Vonalkód, Cod de bare, Barkod, Штрихкод, Штрих-код""",
    "lot": """
        AI 10, Lot, Lots, Lot No, Lot Nr, Lot Number, Batch, Batch No, Batch Nr, Batch Number, Batch/Lot, Lot/Batch,
        Batch/Lot No, Batch/Lot Number, Batch/Lot Numbers, Lot/Batch No, Lot/Batch Number, Lot/Batch Numbers,
        Batches, Lot Numbers, Batch Numbers, Affected Lots, Affected Batches, Chargen, Betroffene Chargen,
        Batch ID, Lot ID, Charge, Ch.-B., Chargennummer, Chargen-Nr, Charge Nr, Chargenbezeichnung, Numéro de lot,
        N° de lot, Nº de lot, No de lot, N° lot, Lote, Número de lote, Nº de lote, N.º de lote, Nro de lote, Lotto,
        Numero di lotto, N. lotto, Numero lotto, Partij, Partijnummer, Lotnummer, Batchnummer, Batchnr, Eränumero, Erä,
        Seria, Numer serii, Nr serii, Numer partii, Šarže, Číslo šarže, Gyártási szám, Tételszám, Număr lot, Nr lot,
        Serija, Broj serije, Parti No, Lot numarası, Серия, Номер серии, Партия, Номер партии, Серія, Номер серії,
        Παρτίδα, Αριθμός παρτίδας, 批号, 批號, ロット番号, ロット, 제조번호, 로트번호""",
    "gtin": """
        AI 01, GTIN, GTIN-8, GTIN-12, GTIN-13, GTIN-14, GTIN/EAN, EAN, EAN-13, EAN Code, EAN/GTIN, UPC, NTIN,
        Global Trade Item Number""",
    "expiry": """
        AI 17, Expiry, Expiry Date, Expiration, Expiration Date, Exp, Exp Date, Expires, Use By, Use By Date,
        Verfall, Verfalldatum, Verfallsdatum, Verwendbar bis, Verw. bis, Haltbar bis, Ablaufdatum, Péremption,
        Date de péremption, Date d'expiration, Caducidad, Fecha de caducidad, Vencimiento, Fecha de vencimiento,
        Validade, Data de validade, Scadenza, Data di scadenza, Vervaldatum, Houdbaar tot, Udløbsdato, Utgångsdatum,
        Utløpsdato, Viimeinen käyttöpäivä, Termin ważności, Data ważności, Datum expirace, Použitelné do, Lejárat,
        Data expirării, Rok trajanja, Son kullanma tarihi, Срок годности, Годен до, Термін придатності,
        Ημερομηνία λήξης, 有效期, 使用期限, 유효기간""",
    "total": """
        Total, Totals, Grand Total, Subtotal, Sum, Summe, Gesamt, Gesamtsumme, Somme, Suma, Soma, Totale, Somma, Totaal,
        Sammanlagt, Yhteensä, Razem, Celkem, Összesen, Ukupno, Toplam, Итого, Всего, Разом, Σύνολο""",
}
_CODE_PAGES = (*(f"cp{each}" for each in (*range(1250, 1257), 850, 852, 866, 932, 936, 949, 950)), "mac_roman")
"""In which spreadsheets save these names. They only recognise a name by its bytes, and never decode a value."""


def _plain_name(name: str) -> str:
    letters = normalize("NFKD", name.casefold().replace("№", "n").replace("ı", "i"))
    return "".join(letter for letter in letters if letter.isalnum() and not combining(letter))


_MEANINGS = {
    _plain_name(name): column for column, names in _COLUMN_NAMES.items() for name in names.replace("\n", " ").split(",")
}


@lru_cache(maxsize=1024)  # Lots and products are the same in ten thousand rows.
def _known_column(name: str) -> str | None:
    for written in _in_code_pages(name) if has_undecoded_bytes(name) else (name,):
        found = _MEANINGS.get(_plain_name(written)) or _MEANINGS.get(_plain_name(written.partition("(")[0]))
        if found is not None:
            return found
    return None


def column_meaning(name: str) -> str | None:
    """Return the meaning of a column name: ``serial``, ``barcode``, ``lot``, ``gtin``, ``expiry`` or ``total``.

    Return None for other names.

    Punctuation, accents and capitals are ignored. Text in brackets may be missing. The name may be in a code page, as
    ``decode_ascii_values`` returns it.
    """
    # "GTIN-14" has two digits. Most serial numbers have more, so this skips them quickly.
    return None if sum(map(str.isdigit, name)) > 2 else _known_column(name)


def known_columns(cells: Sequence[str]) -> list[str]:
    """Return the meanings of a header's known columns."""
    return [column for column in map(column_meaning, cells) if column and column != "total"]


def _in_code_pages(name: str) -> Iterator[str]:
    for code_page in _CODE_PAGES:
        with suppress(UnicodeError):
            yield name.encode(errors="surrogateescape").decode(code_page)
