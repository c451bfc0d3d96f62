"""The routes that freeze a patient's file, and that show and correct which other files may be the same person's."""

import logging
from typing import Annotated

import msgspec
from fastapi import Request
from msgspec.structs import replace

from caretrace.answers.patient_names import Freeze, Freezes, OtherFile, OtherFileList
from caretrace.keys.did import encode_did
from node.api.patient_names import cause_of, known_patient
from node.api.replies import PatientDid, ProblemError, ShortText, read_body
from node.api.routes import JSON, Reveals, route
from node.api.services import Services
from node.contracts.entries import PEOPLE, present_name
from node.member.threads import in_thread
from node.records.closures import StoredClosure
from node.views.rendering import show_time_ms

log = logging.getLogger("caretrace.custody")

Reason = Annotated[str, msgspec.Meta(max_length=512, pattern=r"\S")]


class FreezeChange(msgspec.Struct, forbid_unknown_fields=True):
    """A file to freeze, or with ``frozen`` false to open again."""

    patient: ShortText
    reason: Reason
    frozen: bool = True
    by: ShortText = ""


class Separation(msgspec.Struct, forbid_unknown_fields=True):
    """The file ``other`` fitted the same search as that of the ``patient``, and is another person's."""

    patient: ShortText
    other: ShortText
    reason: Reason
    by: ShortText = ""


class FileClosures:
    """The routes by which the operator corrects who can read a file."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._closures, self._files = services.clearance.closures, services.clearance.other_files

    @route("POST /v1/patient-files/freezes", reveals=Reveals.REGISTRATION, body=JSON.of(FreezeChange))
    async def freeze(self, request: Request) -> Freezes:
        """Close a file for everybody at once, or end this member's freeze. The answer has the file's freezes."""
        wish = await read_body(request, FreezeChange)
        did, cause = (
            known_patient(self._services, wish.patient),
            cause_of(self._services, request, wish.by, wish.reason),
        )
        await self._closures.freeze(did, cause, is_frozen=wish.frozen)
        log.warning("%s has %s the file %s", cause.by, "frozen" if wish.frozen else "opened", wish.patient)
        return self._shown(await in_thread(self._closures.freezes, did, reads_only=True))

    @route("GET /v1/patient-files/freezes", reveals=Reveals.REGISTRATION)
    async def freezes(self) -> Freezes:
        """The files that any member has frozen, the newest first."""
        return self._shown(await in_thread(self._closures.frozen_files, reads_only=True))

    def _shown(self, found: list[StoredClosure]) -> Freezes:
        return Freezes(
            freezes=[
                Freeze(
                    patient=encode_did(each.signed.closure.subject),
                    member=present_name(each.signed.closure.member, self._services.ledger.state),
                    time=show_time_ms(each.signed.closure.time_ms),
                    by=each.cause.by if each.cause else None,
                    reason=each.cause.reason if each.cause else None,
                    not_told=sorted(each.owed_to),
                )
                for each in found
            ]
        )

    @route("GET /v1/patient-files/other-files", reveals=Reveals.REGISTRATION)
    async def other_files(self, patient: PatientDid) -> OtherFileList:
        """The files that fitted the same emergency's search as this one. Their exclusions apply to it."""
        state = self._services.ledger.state
        known = await in_thread(self._files.relations, known_patient(self._services, patient), reads_only=True)
        separated = dict(known.separated)
        files = [
            OtherFile(
                patient=encode_did(did),
                member=present_name(person.member, state),
                separated_by=separated[did].by if did in separated else None,
            )
            for did in known.namesakes
            if (person := PEOPLE.get(state, did))
        ]
        return OtherFileList(patient=patient, files=files, unanswered=sorted(known.unanswered))

    @route("POST /v1/patient-files/separations", reveals=Reveals.REGISTRATION, body=JSON.of(Separation))
    async def separate(self, request: Request) -> OtherFileList:
        """Note that one of these files is another person's. Its exclusions then no longer apply, for good."""
        wish = await read_body(request, Separation)
        did, other = (known_patient(self._services, each) for each in (wish.patient, wish.other))
        known = await in_thread(self._files.relations, did, reads_only=True)
        if other not in known.namesakes:
            detail, hint = "no search has found these two files together", "list them: caretrace patient other-files"
            raise ProblemError(404, "file.not_found", detail, field="other", hint=hint)
        if other in known.possible_files:
            new = other, cause_of(self._services, request, wish.by, wish.reason)
            await in_thread(self._files.change, did, lambda now: replace(now, separated=(*now.separated, new)))
            log.warning("%s says that %s and %s are different people", new[1].by, wish.patient, wish.other)
        return await self.other_files(wish.patient)
