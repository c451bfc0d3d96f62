"""Fetches the label key and the key backups of patients who have chosen this hospital.

The node fetches them from the earlier hospital at once, because that hospital may leave the network later.
"""

import logging
from collections.abc import Iterator, Sequence

from typing import override

from caretrace.protocol.people import PatientMoved
from node.hospital.member.context import MemberContext
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.member.workers import CommittedBlock
from node.hospital.people.key_backups import RETRY_S, KeyBackupService
from node.hospital.records.labels.service import LabelKeyUnavailableError, LabelTagService
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError

log = logging.getLogger("caretrace.custody")


class PatientTransferWorker(PersistentPatientWorker):
    """Fetches the label key and the key backups of each patient who has transferred to this hospital."""

    name = "new_patients"
    stored_as = b"new patients with missing keys"
    retry_s = RETRY_S

    def __init__(
        self, context: MemberContext, data_keys: DataKeyStore, labels: LabelTagService, key_boxes: KeyBackupService
    ) -> None:
        """Use a node's components. Nothing is fetched before ``run``."""
        super().__init__(context, data_keys)
        self._labels = labels
        self._key_boxes = key_boxes

    @override
    def jobs_in_block(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the patients who have chosen this hospital in a block."""
        for call, event in block.events("identity.choose_member"):
            if isinstance(event, PatientMoved) and call.body.payer == self._context.member:
                yield event.patient

    @override
    async def work_for(self, patients: Sequence[bytes]) -> list[bytes]:
        """Fetch the keys of these patients."""
        return [patient for patient in patients if not await self._fetch(patient)]

    async def _fetch(self, patient: bytes) -> bool:
        try:
            has_boxes = await self._key_boxes.take_over(patient)
            await self._labels.take_over(patient)
        except (LabelKeyUnavailableError, VaultError) as error:
            log.warning("the keys of transferred patient %s have not arrived: %s", patient.hex(), error)
            return False
        return has_boxes
