"""Serves a study's permit for one record: the custodian keeps the record's key, and releases an extract instead."""

from typing import Annotated

import msgspec

from caretrace.clinical.encrypted_extracts import (
    SEALED_BYTES_MAX,
    DeidentifiedRecord,
    sign_and_encrypt_study_message,
)
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.study import Dates
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import DETAIL_CHARACTERS_MAX, PeerRefusal, ReleaseRefusedError
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.records.release.fetcher import RecordFetcher
from node.hospital.records.release.key_release import KeyReleaseService
from node.hospital.records.release.read_messages import KEY_REQUEST, KEY_TIMEOUT_S, RecordKeyRequest
from node.hospital.research.study_records import StudyRecordReader
from node.hospital.vault.errors import VaultUnreachableError
from node.ledger.contracts.entries import PEOPLE, STUDIES, AccessEntry, RecordEntry
from node.ledger.contracts.study import load_study_data_plan


class ReleasedExtract(Value, frozen=True, tag="view"):
    """A ``DeidentifiedRecord``, encrypted to the reader, with the transaction that served it and its height."""

    sealed: Annotated[bytes, msgspec.Meta(max_length=SEALED_BYTES_MAX)]
    served: Bytes32
    height: Uint


VIEW_SERVICE: PeerRpcMethod[RecordKeyRequest, ReleasedExtract | PeerRefusal] = PeerRpcMethod(
    "custody.study-view", KEY_REQUEST, Form(ReleasedExtract | PeerRefusal, SEALED_BYTES_MAX + 128), KEY_TIMEOUT_S
)


class RecordExtractService:
    """Releases extracts of this member's records, and fetches other members' for a researcher here."""

    def __init__(
        self, context: MemberContext, key_release: KeyReleaseService, reader: RecordFetcher, records: StudyRecordReader
    ) -> None:
        """``key_release`` decides about permits and records them as served, as it does for keys."""
        self._context = context
        self._key_release = key_release
        self._reader = reader
        self._records = records

    async def fetch(self, access: bytes) -> ReleasedExtract:
        """Return the extract for a permit, from the record's custodian or another holder.

        Raises:
            ReleaseRefusedError, CustodianUnreachableError: as for ``RecordFetcher.fetch_key``, or the record has no
                extract.
        """
        return await self._reader.fetch_served(access, VIEW_SERVICE, self._release)

    @VIEW_SERVICE.handler
    async def on_request(self, peer: str, request: RecordKeyRequest) -> ReleasedExtract | PeerRefusal:
        """Answer the node of a researcher."""
        try:
            return await self._release(peer, request)
        except ReleaseRefusedError as error:
            return PeerRefusal(error.code, str(error)[:DETAIL_CHARACTERS_MAX])

    async def _release(self, peer: str, request: RecordKeyRequest) -> ReleasedExtract:
        def make(permit: AccessEntry, record: RecordEntry) -> bytes:
            reader = PEOPLE.get(self._context.state, permit.requester)
            custodian = self._context.custodian
            assert reader is not None, "a permit is for a person who is registered"
            view = DeidentifiedRecord(record.commitment, self._view(request.access, permit, record))
            return sign_and_encrypt_study_message(
                reader.sealing_key, custodian.service_seed, custodian.chain_id, request.access, view
            )

        return ReleasedExtract(*await self._key_release.serve_view(peer, request, make))

    def _view(self, access: bytes, permit: AccessEntry, record: RecordEntry) -> bytes:
        state = self._context.state
        if permit.study is None or (study := STUDIES.get(state, permit.study)) is None:
            raise ReleaseRefusedError("access.not_found", "this permit is not for a study")
        plan = load_study_data_plan(state, permit.study, study)
        if plan.include:
            raise ReleaseRefusedError("study.export_only", refusal_of("study.export_only").words)
        try:
            # The reader knows the DID and the year, so a shifted date would link an export's pseudonym to the DID.
            dates: Dates = "exact" if plan.dates == "exact" else "year"
            deidentifier, _ = self._records.deidentifier(record.patient, access, dates)
            source = self._records.source(state, permit.study, permit.record, record)
        except VaultUnreachableError as error:
            raise ReleaseRefusedError(error.code, "the custodian's vault is unreachable; try again") from None
        if source is None:
            raise ReleaseRefusedError("record.damaged", "the custodian's copy is damaged; its operator was notified")
        if self._records.may_be_private(state, permit.study, permit.record, record, source):
            raise ReleaseRefusedError("consent.denied", refusal_of("consent.denied").words)
        view = deidentifier.single_view(permit.record, source)
        if view is None:
            raise ReleaseRefusedError("study.no_view", f"studies do not get {', '.join(deidentifier.left_out)}")
        return view
