import pytest

from node.hospital.ehr import gaps
from node.hospital.ehr.fhir import refresh
from tests.support.patience import PATIENCE_S


@pytest.fixture
def patient_readers(monkeypatch):
    """Readers wait for the EHR however busy the machine is."""
    for module in (gaps, refresh):
        monkeypatch.setattr(module, "REREAD_S", PATIENCE_S)
