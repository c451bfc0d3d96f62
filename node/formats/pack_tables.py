"""How spreadsheets of packs and lots name their columns, and what they do to their cells."""

# ruff: noqa: RUF001 - letters of other alphabets look like Latin ones.

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from unicodedata import combining, normalize

DELIMITERS = ";\t,|"
HEADER_LINES_MAX = 30
_INVISIBLE = "\ufeff\u200b\u200e\u200f\u2060"
_QUOTED = re.compile(r'="([^"]*)"|"([^"]+)"|\'([0-9].*)')
"""Matches what protects a number from a spreadsheet: ``="0042"``, ``"0042"`` and ``'0042``."""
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


def clean_cell(cell: str) -> str:
    """Return a cell without invisible characters, and without the quotes that protect it from a spreadsheet."""
    text = cell.strip().strip(_INVISIBLE).strip()
    quoted = _QUOTED.fullmatch(text)
    return text if quoted is None else (quoted[1] or quoted[2] or quoted[3] or "").strip()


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
_CODE_PAGES = ("cp1252", "cp1250", "cp1251", "cp1253", "cp1254", "cp1255", "cp1256", "cp850", "mac_roman")


def _plain_name(name: str) -> str:
    letters = normalize("NFKD", name.casefold().replace("№", "n").replace("ı", "i"))
    return "".join(letter for letter in letters if letter.isalnum() and not combining(letter))


_MEANINGS = {
    _plain_name(name): column for column, names in _COLUMN_NAMES.items() for name in names.replace("\n", " ").split(",")
}


@lru_cache(maxsize=1024)  # Lots and products are the same in ten thousand rows.
def _known_column(name: str) -> str | None:
    for written in (name, *_in_code_pages(name)):
        found = _MEANINGS.get(_plain_name(written)) or _MEANINGS.get(_plain_name(written.partition("(")[0]))
        if found is not None:
            return found
    return None


def column_meaning(name: str) -> str | None:
    """Return the meaning of a column name: ``serial``, ``barcode``, ``lot``, ``gtin``, ``expiry`` or ``total``.

    Return None for other names.

    Punctuation, accents and capitals are ignored. Text in brackets may be missing. If an old program saved the name in
    its own code page, pass it as Latin-1, which keeps every byte.
    """
    # "GTIN-14" has two digits. Most serial numbers have more, so this skips them quickly.
    return None if sum(map(str.isdigit, name)) > 2 else _known_column(name)


def _in_code_pages(name: str) -> Iterator[str]:
    if name.isascii():
        return
    for code_page in _CODE_PAGES:
        with suppress(UnicodeError):
            yield name.encode("latin-1").decode(code_page)
