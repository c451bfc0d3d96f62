"""Operations on single packs: dispensing, returns, quarantine and recall.

``DispensingService`` submits the transactions. The ledger learns only a salted commitment to the patient or ward, and
``recipients`` stores who that is. A ``note`` stores an operation's result before its transaction is sent, so that a
crash cannot lose it. A pack's *holding* is its stock, container or shipment on the ledger, and the holding's key signs.

``PharmacistActionRecorder`` serves the pharmacy counter, and stores each action there as a *handover*. A pack can be
dispensed while the node is offline. Its handover is then *unreported*, and the ledger still has the pack in stock.
The worker reports it later. If the ledger refuses, the handover stays unreported with the code of the refusal.
"""

import logging
from collections import defaultdict
from collections.abc import Sequence

import trio
from msgspec.structs import replace
from nacl.utils import random
from typing import override

from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.product import (
    Decommission,
    Dispense,
    DispenseLate,
    Ending,
    Finding,
    Level,
    Part,
    Quarantine,
    Reason,
    Recall,
    RecallReason,
    RecallWithReason,
    Resolve,
    Run,
    Scan,
    TakeBack,
    unit_id,
)
from caretrace.protocol.product_state import LOTS, REGULATORS, SERIES, UNITS, Runs, SeriesEntry, holds, without
from caretrace.protocol.refusals import REFUSALS
from caretrace.protocol.transaction import derived_id
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.supply_chain.local_recalls import LocalRecallStore
from node.hospital.supply_chain.operations import PackOperationUndoService
from node.hospital.supply_chain.recipient_store import ID_BYTES, GivenItem
from node.hospital.supply_chain.recipients import RecipientRegister
from node.hospital.supply_chain.sending import BeforeSubmit, CommitWaiter, Submission, TransactionSubmitter
from node.hospital.supply_chain.serials import LedgerUnitId, is_placeholder_serial
from node.hospital.supply_chain.shipment_terms import SALT_BYTES
from node.hospital.supply_chain.stock import (
    OwnHolding,
    Pack,
    StockLocator,
    SupplyChainError,
    consecutive_runs,
    split_runs_per_transaction,
    unit_ranges_by_series,
)
from node.hospital.supply_chain.stock_store.dispensings import PharmacistDispensingAction
from node.hospital.supply_chain.stock_store.store import StockStore
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.contracts.protocol import version_in_force
from node.ledger.views.product import show_unit_verdict
from storage.ledger import Ledger

log = logging.getLogger("caretrace.trade")


# --- Operations on single packs ---------------------------------------------------------------------------------------


# How many packs for a ward are submitted at the same time.
TOGETHER_MAX = 32
_REFUSALS = {
    "recalled": "product.recalled",
    "expired": "product.expired",
    "quarantined": "product.quarantined",
    "duplicate-scan": "product.quarantined",
}
"""Why a pack that this member holds may not be dispensed, by its verdict."""


def patient_commitment(patient: bytes, salt: bytes) -> bytes:
    """Return the commitment to the person who gets a unit."""
    return tagged_digest(b"CARETRACE/patient/1", patient, salt)


class DispensingService:
    """Dispenses, takes back, decommissions, quarantines and recalls packs for one member."""

    def __init__(
        self,
        member: str,
        ledger: Ledger,
        stock_store: StockStore,
        stock: StockLocator,
        submitter: TransactionSubmitter,
        local_recalls: LocalRecallStore,
        recipients: RecipientRegister,
    ) -> None:
        self._member = member
        self._ledger = ledger
        self._stock_store = stock_store
        self._stock = stock
        self._submitter = submitter
        self._local_recalls = local_recalls
        self._recipients = recipients

    async def dispense(
        self, pack: Pack, recipient: bytes, *, is_implant: bool = False, by: bytes = b"", given_s: int | None = None
    ) -> Submission:
        """Dispense a pack to a patient or a ward. The ledger gets a commitment, and the register its opening.

        ``given_s`` reports a pack that was dispensed earlier. From protocol version 3 on, a recall does not stop that.

        Raises:
            SupplyChainError: this member does not hold the pack, or has entered a recall of it.
        """
        unit = self._stock.unit(pack)
        held = self._stock.holding_of(unit)
        if given_s is None:
            self._check_local_records(pack, unit)
        salt = random(SALT_BYTES)
        commitment = patient_commitment(recipient, salt)
        entry = replace(
            self._stock_store.dispensings.entry_for(recipient).of_unit(unit),
            id=commitment[:ID_BYTES],
            commitment=commitment,
            salt=salt,
            is_implant=is_implant,
            pharmacist=by,
            time_ms=(given_s or 0) * 1000,
        )

        async def note(_tx_id: bytes) -> None:
            await in_thread(self._recipients.add, entry)

        return await self._submit_dispensing(held, entry, given_s, note)

    async def report(self, item: GivenItem, commit_waiter: CommitWaiter, given_s: int | None) -> Submission:
        """Take a pack out of the stock that is already recorded for a patient, as of ``given_s`` or else now.

        Raises:
            SupplyChainError: the ledger keeps it in stock. The entry stays.
        """
        salt = random(SALT_BYTES)
        committed = replace(item, commitment=patient_commitment(item.patient, salt), salt=salt)
        held = self._stock.holding_of(item.unit)
        submitted = await self._submit_dispensing(held, committed, given_s or self._submitter.now_s)
        await commit_waiter.wait_for(submitted.transaction)
        await in_thread(self._recipients.bind, committed)
        return submitted

    async def _submit_dispensing(
        self, held: OwnHolding, item: GivenItem, given_s: int | None, note: BeforeSubmit | None = None
    ) -> Submission:
        payload: Dispense | DispenseLate = Dispense(held.holding, *item.unit, item.commitment)
        if given_s is not None and version_in_force(self._ledger.state) >= 3:
            payload = DispenseLate(held.holding, *item.unit, item.commitment, given_s)
        tx_id = await self._submitter.submit_as_holder(DECLARED[type(payload)].name, payload, [held.key], note)
        return Submission(tx_id, held.holding)

    async def issue(self, packs: Sequence[Pack], ward: str) -> list[Submission]:
        """Dispense packs to a ward. All are checked first, so that one unusable pack stops the others too.

        Raises:
            SupplyChainError: this member does not hold one of the packs, or it may not be dispensed.
        """
        for pack in packs:
            self.check_usable(pack)
        recipient = self._stock_store.dispensings.ward(ward)
        limit = trio.CapacityLimiter(TOGETHER_MAX)
        done = list[Submission]()
        refused = list[SupplyChainError]()

        async def give(pack: Pack) -> None:
            async with limit:
                try:
                    done.append(await self.dispense(pack, recipient))
                except SupplyChainError as error:
                    refused.append(error)

        async with trio.open_nursery() as nursery:
            for pack in dict.fromkeys(packs):
                nursery.start_soon(give, pack)
        if refused:
            raise refused[0]
        return done

    def dispense_partially(self, pack: Pack, patient: bytes) -> None:
        """Record that a patient got a part of a pack, so that a recall finds them. The pack stays here.

        Raises:
            SupplyChainError: this member does not hold the pack, or it may not be dispensed.
        """
        self.check_usable(pack)
        self._recipients.add(GivenItem(patient=patient, is_part=True).of_unit(self._stock.unit(pack)))

    def check_usable(self, pack: Pack) -> None:
        """Check a pack as the ledger does before it is dispensed, and against what only this member knows.

        Raises:
            SupplyChainError: this member does not hold it, it is in a closed container, or it may not be dispensed.
        """
        unit = self._stock.unit(pack)
        held = self._stock.holding_of(unit)
        if held.entry.is_closed:
            raise SupplyChainError("product.in_container", f"take {pack} out of its container first", "serial")
        shown = show_unit_verdict(self._ledger.state, *unit, self._ledger.head.header.time_ms // 1000)
        if (code := _REFUSALS.get(shown.verdict)) is not None:
            raise SupplyChainError(code, f"{pack} of {pack.gtin}: {REFUSALS[code].words}", "serial")
        self._check_local_records(pack, unit)

    def _check_local_records(self, pack: Pack, unit: LedgerUnitId) -> None:
        if self._recipients.keeping_out_of_stock(unit):
            raise SupplyChainError(
                "product.already_dispensed", f"{pack} of {pack.gtin} is recorded for a patient", "serial"
            )
        _, lot = self._stock.series_and_lot(unit.series)
        if self._local_recalls.names(pack.gtin, lot.lot, pack.serial):
            detail = f"{pack} of {pack.gtin}: a recall of lot {lot.lot} was entered at this hospital"
            raise SupplyChainError("product.recalled", detail, "serial")

    async def take_back(self, pack: Pack) -> Submission:
        """Take back a pack that was dispensed here.

        Raises:
            SupplyChainError: this member has not dispensed it.
        """
        return await self._take_back(self._stock.unit(pack), self.dispensed_by(pack))

    async def take_back_items(self, items: Sequence[GivenItem]) -> list[Submission]:
        """Take back the items of some entries. Only those that the ledger has as dispensed need a transaction."""
        await in_thread(self._recipients.end, [each for each in items if not each.commitment], "returned")
        return [
            await self._take_back(each.unit, dispensed.holder)
            for each in items
            if each.commitment and (dispensed := UNITS.get(self._ledger.state, unit_id(*each.unit)).dispensed)
        ]

    async def _take_back(self, unit: LedgerUnitId, holder: bytes) -> Submission:
        async def note(tx_id: bytes) -> None:
            self._stock_store.holdings.record_holding(derived_id(tx_id), [unit.series])
            await in_thread(self._recipients.end_units, [unit], "returned")

        tx_id = await self._submitter.submit_as_holder("product.take_back", TakeBack(*unit), [holder], note)
        return Submission(tx_id, derived_id(tx_id), derived_id(tx_id, 1))

    def dispensed_by(self, pack: Pack) -> bytes:
        """Return the key of this member that held a pack until it was dispensed.

        Raises:
            SupplyChainError: this member has not dispensed it.
        """
        dispensed = UNITS.get(self._ledger.state, unit_id(*self._stock.unit(pack))).dispensed
        if dispensed is None or not self._stock_store.keys.is_own(dispensed.holder):
            raise SupplyChainError("product.not_dispensed", f"this member has not dispensed {pack}", "serial")
        return dispensed.holder

    async def decommission(self, packs: Sequence[Pack], ending: Ending) -> list[Submission]:
        """Decommission packs, with one transaction for each holding and series.

        Raises:
            SupplyChainError: this member does not hold one of them.
        """
        done = []
        found = await trio.to_thread.run_sync(self._stock.parts, packs)
        parts = [
            (replace(each, runs=some), key) for each, key in found for some in split_runs_per_transaction(each.runs)
        ]
        for part, key in parts:

            async def note(tx_id: bytes, part: Part = part) -> None:
                self._stock_store.dispensings.record_decommissioning(derived_id(tx_id), part.series, part.runs)

            tx_id = await self._submitter.submit_as_holder(
                "product.decommission", Decommission(part, ending), [key], note
            )
            done.append(Submission(tx_id, part.holding))
        return done

    async def scan(self, pack: Pack) -> Submission:
        """Report that this member has a pack in hand: as its holder, or in its own name if it is not.

        Raises:
            SupplyChainError: no such pack was commissioned; or this member itself took it out of use or shipped it. A
                scan would then report a genuine pack as a copy.
        """
        unit = self._stock.unit(pack)
        series = SERIES.get(self._ledger.state, unit.series)
        if series is not None and holds(series.ended, unit.number) and self._stock_store.dispensings.endings(unit):
            detail = f"this member itself decommissioned pack {pack.serial} of {pack.gtin}"
            raise SupplyChainError("product.ended_here", detail, "serial")
        if self._stock.find(unit, leaving=True) and not self._stock.find(unit):
            raise SupplyChainError("product.not_holder", "this member has shipped the pack; it is in transit", "serial")
        held = self._stock.find(unit, arriving=True)
        if held is None:
            return Submission(await self._submitter.submit_as_member("product.scan", Scan(None, *unit)))
        call = Scan(held.holding, *unit)
        return Submission(await self._submitter.submit_as_holder("product.scan", call, [held.key]), held.holding)

    async def quarantine(self, packs: Sequence[Pack], reason: Reason) -> list[Submission]:
        """Put packs into quarantine: those that are held here, or any of a lot that this member makes or oversees.

        Raises:
            SupplyChainError: one pack was never commissioned.
        """
        # Looking up a long list takes a second. Use a thread, so that the node can vote meanwhile.
        named = await trio.to_thread.run_sync(self._places_to_put_aside, packs)
        # The ledger refuses a transaction if one of its units is already in quarantine. Leave these out, unless all
        # are.
        new = [(place, series, without(runs, self._series(series).quarantined)) for place, series, runs in named]
        done = []
        for place, series, runs in new if any(runs for *_, runs in new) else named:
            for some in split_runs_per_transaction(runs):
                call = Quarantine(None if place is None else place[0], series, some, reason)
                if place is None:
                    tx_id = await self._submitter.submit_as_member("product.quarantine", call)
                else:
                    tx_id = await self._submitter.submit_as_holder("product.quarantine", call, [place[1]])
                done.append(Submission(tx_id, quarantine=derived_id(tx_id)))
        return done

    def _places_to_put_aside(self, packs: Sequence[Pack]) -> list[tuple[tuple[bytes, bytes] | None, bytes, Runs]]:
        """Return the units of packs by place and series; see ``_place_to_put_aside``."""
        places: dict[tuple[tuple[bytes, bytes] | None, bytes], list[int]] = defaultdict(list)
        for unit in map(self._stock.unit, packs):
            places[self._place_to_put_aside(unit), unit.series].append(unit.number)
        return [(place, series, consecutive_runs(numbers)) for (place, series), numbers in places.items()]

    def _place_to_put_aside(self, unit: LedgerUnitId) -> tuple[bytes, bytes] | None:
        """Return the holding of a unit and its key; None if this member has to act in its own name.

        As maker or regulator it does so for units of others, and for its own in a container inside a closed one.
        """
        is_way_open = version_in_force(self._ledger.state) >= 3  # Senders and receivers may act on goods in transit.
        held = self._stock.find(unit, arriving=is_way_open, leaving=is_way_open)
        if held is None:
            return None
        if self._stock.closed_around(held.entry) is not None:
            lot = LOTS.get(self._ledger.state, self._series(unit.series).lot)
            is_maker = lot is not None and is_member_or_successor(self._member, lot.member, self._ledger.state)
            if is_maker or self._member in REGULATORS.get(self._ledger.state):
                return None
        return held.holding, held.key

    def _series(self, series: bytes) -> SeriesEntry:
        entry = SERIES.get(self._ledger.state, series)
        assert entry is not None, "units that were found were commissioned"
        return entry

    async def resolve(self, quarantine: bytes, finding: Finding) -> Submission:
        """Decide about packs in quarantine, as their maker or a regulator.

        Raises:
            SupplyChainError: this node rejects the transaction.
        """
        return Submission(await self._submitter.submit_as_member("product.resolve", Resolve(quarantine, finding)))

    async def recall(
        self, gtin: str, lot: str, packs: Sequence[Pack], level: Level, reason: RecallReason | None = None
    ) -> list[Submission]:
        """Recall a lot, or only some packs of it, as its maker or a regulator.

        Nobody can tell packs without serial numbers apart, so their recall concerns the whole lot.

        Raises:
            SupplyChainError: one of the packs was never commissioned, or the protocol version has no reasons.
        """
        if reason and version_in_force(self._ledger.state) < 6:
            detail = "nothing was recalled: a reason requires protocol version 6, so repeat the recall without it"
            raise SupplyChainError("product.later_version", detail, "reason")

        async def submit(series: bytes | None, runs: tuple[Run, ...]) -> Submission:
            recalled = (gtin, lot, series, runs, level)
            payload = RecallWithReason(*recalled, reason) if reason else Recall(*recalled)
            return Submission(await self._submitter.submit_as_member(DECLARED[type(payload)].name, payload))

        if not packs or is_placeholder_serial(packs[0].serial):
            return [await submit(None, ())]
        named = await trio.to_thread.run_sync(lambda: unit_ranges_by_series(map(self._stock.unit, packs)))
        new = {series: without(runs, self._series(series).recalled) for series, runs in named.items()}
        return [
            await submit(series, some)
            for series, runs in (new if any(new.values()) else named).items()
            for some in split_runs_per_transaction(runs)
        ]


# --- At the pharmacy counter ------------------------------------------------------------------------------------------
# Dispenses packs at the pharmacy counter, records who did it, and reports later what was dispensed while offline.


WARD = "Counter"
"""The ward that gets packs which are dispensed without a patient's code."""
REPORT_EVERY_S = 10


class PharmacistActionRecorder(Worker[LedgerUnitId]):
    """Records what pharmacists dispense and undo. Their DIDs stay in the stock store, off the ledger.

    Attributes:
        is_connected: tells whether the node reaches a quorum. Only then does it report the packs of an outage.
    """

    name = "handovers"
    retry_s = REPORT_EVERY_S

    def __init__(
        self,
        context: MemberContext,
        stock_store: StockStore,
        stock: StockLocator,
        dispensing: DispensingService,
        mistakes: PackOperationUndoService,
        commit_waiter: CommitWaiter,
        recipients: RecipientRegister,
    ) -> None:
        super().__init__(context)
        self.is_connected = context.is_current
        self._stock_store = stock_store
        self._stock = stock
        self._dispensing = dispensing
        self._mistakes = mistakes
        self._commit_waiter = commit_waiter
        self._recipients = recipients
        self._reporting = trio.Lock()

    async def give(
        self, pack: Pack, pharmacist: bytes, patient: bytes | None, now_s: int, *, later: bool, ward: str = WARD
    ) -> None:
        """Dispense a pack and wait for the ledger. With ``later``, only record it for ``work``.

        Raises:
            SupplyChainError: this member does not hold the pack, or the ledger refused it or did not answer in time.
        """
        unit = self._stock.unit(pack)
        recipient = patient or self._stock_store.dispensings.ward(ward)
        noted = PharmacistDispensingAction(
            gtin=pack.gtin,
            serial=pack.serial,
            series=unit.series,
            number=unit.number,
            time_s=now_s,
            act="give",
            pharmacist=pharmacist,
            recipient=recipient,
        )
        if later:
            self._stock_store.dispensings.record_handover(noted)
            self.enqueue(unit)
            return
        done = await self._dispensing.dispense(pack, recipient, by=pharmacist)
        self._stock_store.dispensings.record_handover(replace(noted, tx_id=done.transaction))
        await self._commit_waiter.wait_for(done.transaction)

    async def undo(self, pack: Pack, pharmacist: bytes, now_s: int) -> None:
        """Return a pack to stock that was dispensed by mistake.

        Raises:
            SupplyChainError: this member has not dispensed it, or the ledger refused it or did not answer in time.
        """
        unit = self._stock.unit(pack)
        noted = PharmacistDispensingAction(
            gtin=pack.gtin,
            serial=pack.serial,
            series=unit.series,
            number=unit.number,
            time_s=now_s,
            act="undo",
            pharmacist=pharmacist,
            recipient=b"",
            tx_id=b"",
        )
        async with self._reporting:
            if self._stock_store.dispensings.unreported(unit):
                dispensing = self._own_dispensing(unit)
                self._stock_store.dispensings.close_handover(unit, dispensing or b"")
                if dispensing is None:
                    self._stock_store.dispensings.record_handover(noted)
                    return
        for done in await self._mistakes.undo([pack]):
            self._stock_store.dispensings.record_handover(replace(noted, tx_id=done.transaction))
            await self._commit_waiter.wait_for(done.transaction)

    async def take_back(self, pack: Pack, pharmacist: bytes, now_s: int) -> None:
        """Take back a pack that its recipient has had. Unlike after an undo, recalls still name them.

        Raises:
            SupplyChainError: as for ``undo``.
        """
        unit = self._stock.unit(pack)
        async with self._reporting:
            if self._own_dispensing(unit):
                await self._commit_waiter.wait_for((await self._dispensing.take_back(pack)).transaction)
                return
            # The ledger has never learned that it left. A refused report has stored its entry already.
            for each in self._stock_store.dispensings.unreported(unit):
                if each.refusal is None:
                    returned = replace(self._stock_store.dispensings.entry_of(each), is_returned=True)
                    await in_thread(self._recipients.add, returned)
        await self.undo(pack, pharmacist, now_s)

    def current(self, unit: LedgerUnitId) -> PharmacistDispensingAction | None:
        """Return how a pack was dispensed; None if it is in stock, or was not dispensed at this counter."""
        dispensing = self._own_dispensing(unit)
        return next(
            (each for each in self._stock_store.dispensings.handovers(unit) if each.tx_id in (None, dispensing)), None
        )

    def _own_dispensing(self, unit: LedgerUnitId) -> bytes | None:
        dispensed = UNITS.get(self._context.state, unit_id(*unit)).dispensed
        return (
            dispensed.transaction if dispensed is not None and self._stock_store.keys.is_own(dispensed.holder) else None
        )

    @override
    async def pending_jobs(self) -> list[LedgerUnitId]:
        """Return the packs that were dispensed while offline, and that the ledger has neither accepted nor refused."""
        return [
            LedgerUnitId(each.series, each.number)
            for each in self._stock_store.dispensings.unreported()
            if each.refusal is None
        ]

    @override
    async def work(self, keys: Sequence[LedgerUnitId]) -> set[LedgerUnitId]:
        """Report the packs. A refused pack stays in the stock store, with the reason."""
        for unit in keys:
            async with self._reporting:
                for each in self._stock_store.dispensings.unreported(unit):  # It may have been undone meanwhile.
                    if each.refusal is None and self.is_connected():
                        await self._report(each, unit)
        return {*await self.pending_jobs()}

    async def _report(self, handover: PharmacistDispensingAction, unit: LedgerUnitId) -> None:
        pack = Pack(handover.gtin, handover.serial)
        # If the ledger refuses the report, or has another recipient by now, a recall must still find this one.
        # ``is_part`` keeps this entry from counting as the pack's own dispensing, which another entry may have.
        off_ledger = replace(self._stock_store.dispensings.entry_of(handover), is_part=True)
        try:
            # An earlier attempt may have been committed after its time limit.
            if self._own_dispensing(unit) is None:
                done = await self._dispensing.dispense(
                    pack, handover.recipient, by=handover.pharmacist, given_s=handover.time_s
                )
                await self._commit_waiter.wait_for(done.transaction)
        except SupplyChainError as error:
            log.warning(
                "%s of %s was dispensed offline, and could not be reported to the ledger: %s", pack, pack.gtin, error
            )
            # Only a refusal because of the goods is final. After any other error, the report is tried again.
            if error.code.startswith("product.") and self._own_dispensing(unit) is None:
                await in_thread(self._recipients.add, off_ledger)
                self._stock_store.dispensings.close_handover(unit, None, error.code)
        if dispensing := self._own_dispensing(unit):
            booked = await in_thread(self._recipients.of_unit, unit)
            if not booked or (booked.patient, booked.ward) != (off_ledger.patient, off_ledger.ward):
                await in_thread(self._recipients.add, off_ledger)
            self._stock_store.dispensings.close_handover(unit, dispensing)
