"""The route that reports a pack which may be a fake. ``node.hospital.supply_chain.suspect_packs`` sends the report.

The node works the verdict out again, so a report never states one that a client has made up.
"""

from caretrace.answers.product import SuspectReceipt
from caretrace.operations.product import REPORT_SUSPECT, SuspectPack
from caretrace.protocol import gs1
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.hospital.supply_chain.suspect_packs import suspect_report_receivers
from node.hospital.supply_chain.verification import ScanVerdict, decide_verdict
from node.servers.api import authorization
from node.servers.api.routes import DisclosureLevel, route
from node.servers.api.scanning import PackFactCollector


class SuspectPackRoutes:
    """The route with which staff report a pack."""

    def __init__(self, services: NodeServices) -> None:
        self._ledger = services.ledger
        self._trade = services.supply_chain
        self._verdicts = PackFactCollector(services)

    @route(
        REPORT_SUSPECT,
        reveals=DisclosureLevel.GOODS,
        people=authorization.allow_own_nurses_and_pharmacists,
        with_login="pages",
    )
    async def report_suspect_pack(self, body: SuspectPack) -> SuspectReceipt:
        """Send a pack's code and its verdict to its manufacturer and the regulators. This quarantines nothing.

        The verdict must be red, or say that this member has dispensed the pack already. The node keeps the report for
        the ``silent`` members, and sends it when they answer. The same report counts once a day.
        """
        label = _checked_label(body)
        verdict = await self._verdict(label)
        receivers = suspect_report_receivers(self._ledger.state, label.gtin)
        if verdict.code == "not-covered" or not receivers:
            hint = "tell its manufacturer and your authority yourself"
            raise SupplyChainError("product.not_maker", "no member of this network makes this product", "gtin", hint)
        if verdict.colour != "red" and verdict.code != "given-here":
            detail = f"nothing was reported: the pack's verdict is {verdict.code}"
            raise SupplyChainError("product.not_suspect", detail, "serial")
        report = await in_thread(self._trade.suspect_reports.record, label, verdict.code)
        silent = await self._trade.suspect_reports.send_now(report)
        return SuspectReceipt(
            verdict=verdict.code, told=[each for each in receivers if each not in silent], silent=silent
        )

    async def _verdict(self, label: PackLabel) -> ScanVerdict:
        if label.serial:
            return decide_verdict(await self._verdicts.facts(Pack(label.gtin, label.serial, label.lot, label.expiry)))
        request_facts = self._verdicts.request_facts()
        return decide_verdict(
            await self._trade.verification.lot_facts(label.gtin, label.lot or "", label.expiry, request_facts)
        )


def _checked_label(pack: SuspectPack) -> PackLabel:
    if pack.serial is None and pack.lot is None:
        raise SupplyChainError("request.invalid", "name the serial number, or at least the lot", "serial")
    lot = None if pack.lot is None else gs1.lot(pack.lot)
    serial = None if pack.serial is None else gs1.serial(pack.serial)
    return PackLabel(gs1.gtin(pack.gtin), lot, serial, pack.expiry)
