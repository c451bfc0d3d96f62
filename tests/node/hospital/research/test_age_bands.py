"""A study gets the band of a patient's age on one day."""

from datetime import date

import pytest

from node.hospital.research.criteria import age_band

BANDS = {
    "2009-12-20": "15-17",
    "2009-03-03": "15-17",
    "2009-03-02": "18-24",
    "2009-03": "15-17",
    "2009-02": "18-24",
    "2009": "15-17",
    "2028-01-01": "0-0",
    "1920-01-01": "90+",
    "": "",
}


@pytest.mark.parametrize("born", BANDS)
def test_nobody_is_older_than_they_certainly_are(born):
    assert age_band(born, date(2027, 3, 2)) == BANDS[born]
