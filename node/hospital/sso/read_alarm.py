"""Raises an alarm if somebody reads the charts of too many patients. They are not stopped: a patient may need them.

Attack: somebody with a stolen token, or the whole gateway, reads all that a person may.
"""

import logging
from collections import OrderedDict, defaultdict

from caretrace.keys.did import encode_did
from node.metrics import Metrics

log = logging.getLogger("caretrace.logins")
_WINDOW_S = 3600


class ExcessiveReadingAlarm:
    """Counts patients, not records, because one ordinary chart has hundreds of records."""

    def __init__(self, metrics: Metrics, patients_per_hour: int) -> None:
        """Count each patient beyond the limit in ``metrics``, and log the first."""
        self._metrics = metrics
        self._limit = patients_per_hour
        self._last_read_s = defaultdict[bytes, OrderedDict[bytes, float]](OrderedDict)

    def count_request(self, reader: bytes, patient: bytes, now_s: float) -> None:
        """Count that a reader has requested records of a patient."""
        patients = self._last_read_s[reader]
        while patients and next(iter(patients.values())) <= now_s - _WINDOW_S:
            patients.popitem(last=False)
        is_new = patients.pop(patient, None) is None
        patients[patient] = now_s
        if is_new and len(patients) > self._limit:
            self._metrics.reads_over_limit.inc()
            if len(patients) == self._limit + 1:
                message = "%s has requested records of more than %d patients in an hour (reads_per_hour)"
                log.warning(message, encode_did(reader), self._limit)
