"""Commands, searches, tables and packs read a date in the same spellings, and none of them guesses."""

from datetime import date

import pytest

from caretrace.protocol.dates import THIS_CENTURY, possible_days, possible_expiries
from cli.time_parsing import parse_days
from node.formats.fhir.patient_matching import parse_birth_dates
from node.hospital.access_log.ingest import InvalidAuditEventError, parse_event_time
from node.settings.config import LogSourceSettings

DAY = date(2026, 3, 20)
TODAY = date(2027, 1, 1)
SOURCE = LogSourceSettings(zone="UTC")
SPELLINGS = """2026-03-20;2026/3/20;2026.03.20;20260320;20032026;03202026;20.03.2026;20. 3. 2026;20/03/2026;3/20/2026
20-03-2026;20 Mar 2026;20-MAR-2026;20MAR2026;March 20th, 2026;20. März 2026;20. MRZ 2026;2026 Mar 20"""


@pytest.mark.parametrize("text", SPELLINGS.replace("\n", ";").split(";"))
def test_each_reader_takes_each_spelling_of_a_day(text):
    assert parse_days(text) == (DAY, DAY)
    assert parse_birth_dates(text, TODAY) == ["2026-03-20"]
    assert possible_expiries(text) == {DAY}
    assert parse_event_time(f"{text} 09:15", SOURCE, "") == parse_event_time("2026-03-20T09:15:00Z", SOURCE, "")


@pytest.mark.parametrize("text", ["03/04/2026", "03-04-2026", "03042026"])
def test_no_reader_chooses_between_day_and_month(text):
    assert parse_birth_dates(text, TODAY) == ["2026-04-03", "2026-03-04"]
    assert possible_expiries(text) == {date(2026, 4, 3), date(2026, 3, 4)}
    with pytest.raises(ValueError, match="can mean 2026-03-04 or 2026-04-03"):
        parse_days(text)
    with pytest.raises(InvalidAuditEventError, match="date_order"):
        parse_event_time(f"{text} 09:15", SOURCE, "")


@pytest.mark.parametrize("text", ["280600", "28-06-00", "062028"])
def test_a_command_does_not_choose_between_a_day_and_a_month_of_expiry(text):
    with pytest.raises(ValueError, match=r"can mean .*2028-06\b(?!-)"):
        parse_days(text)


@pytest.mark.parametrize(
    ("text", "orders", "days"),
    [
        ("03.04.2026", (), ["2026-04-03"]),
        ("03.04.2026", ("mdy",), ["2026-03-04"]),
        ("02.13.2026", (), []),
        ("2026-03-04", ("dmy",), ["2026-03-04"]),
        ("20/03/2026", ("ymd",), ["2026-03-20"]),
        ("20/03/2026", ("mdy",), []),
        ("26-12-20", (), ["2020-12-26", "2026-12-20"]),
        ("26-DEC-20", (), ["2020-12-26"]),
        ("26-DEC-20", ("mdy",), ["2020-12-26"]),
        ("26-DEC-20", ("ymd",), ["2026-12-20"]),
        ("Sun, 09 ЛЮТ/FEB 25", (), ["2025-02-09"]),
        ("2026年3月4日", (), ["2026-03-04"]),
        ("30.2.2026", (), []),
        ("10:11:12", (), []),
        ("1.1." + "9" * 5000, (), []),
    ],
)
def test_the_order_comes_from_the_text_or_from_the_caller(text, orders, days):
    assert [*map(str, possible_days(text, THIS_CENTURY, orders))] == days


@pytest.mark.parametrize("text", ["2028-06", "06/2028", "6.2028", "Jun 2028", "2028-06-00", "202806"])
def test_a_month_ends_with_its_last_day(text):
    assert parse_days(text) == (date(2028, 6, 1), date(2028, 6, 30))
    assert possible_expiries(text) == {date(2028, 6, 30)}


@pytest.mark.parametrize("text", ["EXP 06/28", "46934", "2028-06-30 00:00:00"])
def test_an_expiry_may_be_written_as_packs_and_spreadsheets_do(text):
    assert possible_expiries(text) == {date(2028, 6, 30)}


@pytest.mark.parametrize(
    "text", ["3.11", "3 Nov", "1h30m10s", "start of Nov 2026", "2026-11-03T10:00", "12 abril 2028"]
)
def test_a_command_takes_no_part_of_another_text_for_a_day(text):
    assert parse_days(text) is None
