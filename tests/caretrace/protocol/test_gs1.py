from datetime import date

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.protocol import gs1
from caretrace.protocol.barcodes import digital_link, printed, read_carrier, read_epc, scanned
from caretrace.protocol.gs1 import Gs1Error

GS = "\x1d"
TEXTS = st.text("!\"%&'()*+,-./0123456789:;<=>?ABCXYZ_abcxyz", min_size=1, max_size=20)
GTINS = st.from_regex(r"\A[0-9]{13}\Z").map(lambda digits: digits + gs1.check_digit(digits))
PACKS = st.fixed_dictionaries({"01": GTINS}, optional={"17": st.just("261231"), "10": TEXTS, "21": TEXTS})
PUBLISHED = [  # EPC Tag Data Standard 2.0, section 7: each kind of URI with its element string
    ("urn:epc:id:sgtin:0614141.712345.32a%2Fb", "(01)70614141123451(21)32a/b"),
    ("urn:epc:id:sscc:0614141.1234567890", "(00)106141412345678908"),
    ("urn:epc:id:sgln:0614141.12345.400", "(414)0614141123452(254)400"),
    ("urn:epc:id:sgln:0614141.12345.0", "(414)0614141123452"),
    ("urn:epc:id:grai:0614141.12345.400", "(8003)00614141123452400"),
    ("urn:epc:id:giai:0614141.12345400", "(8004)061414112345400"),
    ("urn:epc:id:gsrn:0614141.1234567890", "(8018)061414112345678902"),
    ("urn:epc:id:gdti:0614141.12345.400", "(253)0614141123452400"),
    ("urn:epc:class:lgtin:4012345.012345.998877", "(01)04012345123456(10)998877"),
    ("urn:epc:idpat:sgtin:4012345.012345.*", "(01)04012345123456"),
]


@pytest.mark.parametrize(("text", "digits"), [("95050003", "00000095050003"), ("9506000134352", "09506000134352")])
def test_gtins_of_all_lengths_become_the_same_14_digits(text: str, digits: str) -> None:
    assert gs1.gtin(text) == gs1.gtin(digits) == digits


@given(GTINS, st.integers(0, 13), st.integers(1, 9))
def test_one_mistyped_digit_never_passes(gtin: str, place: int, added: int) -> None:
    mistyped = gtin[:place] + str((int(gtin[place]) + added) % 10) + gtin[place + 1 :]

    with pytest.raises(Gs1Error) as refused:
        gs1.gtin(mistyped)

    assert refused.value.code == "gs1.check_digit"


@pytest.mark.parametrize(
    ("read", "text", "field"),
    [
        (gs1.gtin, "950600013435", "gtin"),
        (gs1.gtin, "٠٩٥٠٦٠٠٠١٣٤٣٥٢", "gtin"),
        (gs1.serial, "", "serial"),
        (gs1.serial, "x" * 21, "serial"),
        (gs1.lot, "lot 7", "lot"),
        (gs1.lot, "A\n", "lot"),
        (gs1.sscc, "106141412345678909", "sscc"),
        (gs1.gln, "0614141123453", "gln"),
        (gs1.company_prefix, "06141", "company prefix"),
        (gs1.company_prefix, "0614141123456", "company prefix"),
    ],
)
def test_what_is_no_identifier_is_refused_by_the_name_of_its_field(read, text: str, field: str) -> None:
    with pytest.raises(Gs1Error) as refused:
        read(text)

    assert refused.value.field == field
    assert not text or text not in str(refused.value)


def test_a_company_owns_what_begins_with_its_prefix_after_the_digit_it_may_choose() -> None:
    assert gs1.is_of_company("70614141123451", "0614141")
    assert gs1.is_of_company("106141412345678908", "0614141")
    assert gs1.is_of_company("0614141123452", "0614141")
    assert not gs1.is_of_company("70614141123451", "7061414")


def test_the_gtin_of_a_us_pharmaceutical_contains_its_national_drug_code() -> None:
    assert gs1.national_drug_code("363391180998") == "6339118099"
    assert gs1.national_drug_code("00614141123452") is None


@pytest.mark.parametrize(
    ("text", "this_year", "day"),
    [
        ("261231", 2026, date(2026, 12, 31)),
        ("280200", 2026, date(2028, 2, 29)),
        ("991231", 2026, date(1999, 12, 31)),
        ("761231", 2026, date(2076, 12, 31)),
        ("010101", 2090, date(2101, 1, 1)),
    ],
)
def test_a_date_of_six_digits_is_the_one_nearest_to_this_year(text: str, this_year: int, day: date) -> None:
    assert gs1.calendar_date(text, this_year) == day


@pytest.mark.parametrize("text", ["261301", "260230", "260000", "2612", "26123a"])
def test_a_day_that_never_comes_is_refused(text: str) -> None:
    with pytest.raises(Gs1Error):
        gs1.calendar_date(text, 2026)


@pytest.mark.parametrize(("uri", "label"), PUBLISHED)
def test_each_uri_of_the_tag_data_standard_means_what_its_barcode_says(uri: str, label: str) -> None:
    elements = read_epc(uri)

    assert printed(elements) == label
    assert read_carrier(label) == elements


@given(PACKS)
def test_no_way_of_writing_a_pack_loses_anything(pack: dict[str, str]) -> None:
    assert read_carrier(printed(pack)) == pack
    assert read_carrier(scanned(pack)) == pack
    assert read_carrier("]d2" + GS + scanned(pack)) == pack
    assert read_carrier(digital_link(pack)) == pack


def test_a_device_is_known_by_any_carrier_of_its_udi() -> None:
    device = {"01": "09506000134352", "11": "250101", "17": "300101", "10": "A-77", "21": "0042"}

    for carrier in (
        "(01)09506000134352(11)250101(17)300101(10)A-77(21)0042",
        f"]d20109506000134352112501011730010110A-77{GS}210042",
        "https://example.com/devices/01/09506000134352/10/A-77/21/0042?11=250101&17=300101&linkType=gs1:pip",
        "https://example.com/gtin/09506000134352/lot/A-77/ser/0042?11=250101&17=300101",
    ):
        assert read_carrier(carrier) == device


@pytest.mark.parametrize(
    "text",
    [
        "",
        "09506000134352",
        "(01)09506000134353",
        "(01)09506000134352(01)70614141123451",
        "(01)0950600013435",
        "(21)",
        "(x)1(01)09506000134352",
        "0109506000134352ab12",
        "010950600013435221AB]C1CD",
        "https://example.com/01/09506000134352/99/1",
        "https://example.com/products/aspirin",
        "http://[::1",
        "(01)09506000134352" + "(21)1" * 600,
    ],
)
def test_a_carrier_that_says_nothing_sound_is_refused(text: str) -> None:
    with pytest.raises(Gs1Error):
        read_carrier(text)


@given(st.text(max_size=80))
def test_no_text_from_outside_does_worse_than_to_be_refused(text: str) -> None:
    for read in (read_carrier, read_epc, lambda text: read_carrier("https://x/01/" + text)):
        try:
            read(text)
        except Gs1Error:
            continue


@pytest.mark.parametrize(
    "uri",
    [
        "urn:epc:id:sgtin:0614141.12345.1",
        "urn:epc:id:sgtin:0614141.112345",
        "urn:epc:id:lgtin:0614141.112345.1",
        "urn:epc:class:sgtin:0614141.112345.1",
        "urn:epc:id:sgtin:0614141.112345.a/b",
        "urn:epc:id:gid:95100000.12345.400",
        "urn:epc:id:sgtin:06141.11234567.1",
    ],
)
def test_an_epc_uri_whose_parts_do_not_fit_is_refused(uri: str) -> None:
    with pytest.raises(Gs1Error):
        read_epc(uri)
