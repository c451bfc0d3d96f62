"""The invented medicine of the demo and the tour. One member makes it, and the first hospital dispenses it."""

import secrets
from datetime import UTC, datetime, timedelta

from caretrace.answers.status import Status
from caretrace.client.errors import Exit
from caretrace.protocol.gs1 import check_digit
from testnet.actors import NetworkActors, Persona
from testnet.demo_runner import expect
from testnet.votes import vote_for

_PREFIX = "9521234"  # GS1 keeps the prefixes with 952 for examples.
GTIN = f"0{_PREFIX}00001" + check_digit(f"0{_PREFIX}00001")
CATALOG = f"gtin,name,strength\n{GTIN},Metformin tablets,500 mg\n"
_PACKS_PER_LOT = 6
_SHELF_LIFE = timedelta(days=700)
_REASONS_SINCE = 6
_MANUFACTURER = -2


def vote_for_sample_prefix(actors: NetworkActors) -> None:
    """Let the manufacturer make the medicine, unless the members have voted for that before."""
    change = ("prefix", actors.place(_MANUFACTURER).name, _PREFIX)
    vote_for(actors.cluster, change, lambda proposal: proposal.change.prefix == _PREFIX)


class SampleLot:
    """A new lot. Its number is random, because the ledger keeps all earlier ones."""

    def __init__(self, actors: NetworkActors) -> None:
        self._actors = actors
        self._expiry = datetime.now(UTC).date() + _SHELF_LIFE
        self.manufacturer = actors.place(_MANUFACTURER)
        self.pharmacy = actors.place(0)
        self.number = f"L{secrets.randbelow(1_000_000):06}"
        self.serials = [f"{self.number}{position:02}" for position in range(1, _PACKS_PER_LOT + 1)]
        self.forged_serial = f"{self.number}99"

    def barcode(self, serial: str) -> str:
        """Return the text of a pack's GS1 DataMatrix."""
        return f"(01){GTIN}(17){self._expiry:%y%m%d}(10){self.number}(21){serial}"

    def deliver(self) -> None:
        """Make the packs, and bring them to the pharmacy."""
        actors = self._actors
        vote_for_sample_prefix(actors)
        packs = ("--gtin", GTIN, *(f"--serial={serial}" for serial in self.serials))
        lot = ("--lot", self.number, "--expiry", self._expiry.isoformat())
        actors.run(self.manufacturer, "product", "commission", *packs, *lot)
        if self.manufacturer != self.pharmacy:
            shipped = actors.run(self.manufacturer, "product", "ship", "--to", self.pharmacy.name, *packs)
            actors.run(self.pharmacy, "product", "receive", shipped["shipment"])

    def expect_verdict(self, serial: str, verdict: str) -> None:
        """Have the pharmacy verify a pack, and raise ``CareTraceError`` if it gets another verdict."""
        exit_code = Exit.OK if verdict == "genuine" else Exit.UNVERIFIED
        found = self._actors.run(self.pharmacy, "product", "verify", "--udi", self.barcode(serial), expect=exit_code)
        expect(found.get("verdict") == verdict, f"pack {serial} is not {verdict}: {found}")

    def dispense(self, patient: Persona) -> None:
        """Verify the last pack, and give it to a patient."""
        serial = self.serials[-1]
        self.expect_verdict(serial, "genuine")
        command = ("product", "dispense", "--udi", self.barcode(serial), "--patient", patient.key)
        self._actors.run(self.pharmacy, *command)

    def recall(self) -> None:
        """Have the manufacturer recall the lot."""
        command = ["product", "recall", "--gtin", GTIN, "--lot", self.number]
        if self._actors.node(self.manufacturer).get("/v1/status", Status).protocol_version >= _REASONS_SINCE:
            command.append("--reason=impurity")
        self._actors.run(self.manufacturer, *command)

    def expect_recall_to_find(self, patient: Persona) -> None:
        """Raise ``CareTraceError`` unless the recall stops the packs on the shelf, and names just this patient."""
        self.expect_verdict(self.serials[0], "recalled")
        lot = self._actors.run(self.pharmacy, "product", "lot", "--gtin", GTIN, "--lot", self.number)
        expect(lot["here"]["patients"] == [self._actors.did(patient)], f"the recall does not find {patient.name}")
