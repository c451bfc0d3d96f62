"""Moves the recipients that releases up to 0.11.1 kept in ``book.db`` to the custody store."""

from hashlib import sha256

import msgspec
from msgspec.structs import replace

from node.hospital.supply_chain.recipient_store import ID_BYTES, GivenItem, RecipientStore
from node.hospital.supply_chain.stock_store.dispensings import DispensingStore
from node.hospital.supply_chain.stock_store.file import StockFile

_BY_SERIES = ("patients", "parts", "implants")
_OPENINGS = "SELECT commitment, patient, salt, number FROM {} WHERE series = ?"
_IMPLANTS = "SELECT commitment, hospital, commitment IN scanned FROM implants WHERE series = ?"


class OldRecipientTables:
    """The tables stay, because a restored file or a predecessor's may fill them again.

    Attributes:
        may_have_rows: false once they are known to be empty.
    """

    def __init__(self, file: StockFile, dispensings: DispensingStore) -> None:
        """Use ``StockStore.old_recipients``."""
        self._file = file
        self._dispensings = dispensings
        self.may_have_rows = True

    def move_to(self, store: RecipientStore, member: str) -> None:
        """Move all rows. Each is deleted after its entry is stored, and its id follows from it. This blocks."""
        with store.changing, self._file.adopting:
            for series in self._file.series_in(_BY_SERIES, None):
                store.add_missing(self._of_series(series, member))
                with self._file.transaction() as connection:
                    connection.execute(
                        "DELETE FROM scanned WHERE commitment IN (SELECT commitment FROM implants WHERE series = ?)",
                        (series,),
                    )
                    for table in _BY_SERIES:
                        connection.execute(f"DELETE FROM {table} WHERE series = ?", (series,))  # noqa: S608
            if by_lot := self._implants_by_lot(member):
                store.add_missing(by_lot)
                self._file.write("DELETE FROM lot_implants", [()])
            self.may_have_rows = False

    def _of_series(self, series: bytes, member: str) -> list[GivenItem]:
        handovers = {(each.number, each.recipient): each for each in self._dispensings.last_handovers(series)}

        def entry(name: bytes, number: int, recipient: bytes) -> GivenItem:
            handover = handovers.get((number, recipient))
            item = self._dispensings.entry_of(handover) if handover else self._dispensings.entry_for(recipient)
            return replace(item, id=name[:ID_BYTES], series=series, number=number, is_verified=True)

        dispensed = {
            commitment: replace(entry(commitment, number, recipient), commitment=commitment, salt=salt)
            for table in ("patients", "implants")
            for commitment, recipient, salt, number in self._file.rows(_OPENINGS.format(table), series)
        }
        for commitment, hospital, is_scanned in self._file.rows(_IMPLANTS, series):
            dispensed[commitment] = replace(
                dispensed[commitment],
                is_implant=True,
                is_unconfirmed=not is_scanned,
                followed_from="" if hospital == member else hospital,
            )
        parts = (
            replace(entry(_id_of(series, number, recipient), number, recipient), is_part=True)
            for number, recipient in self._file.rows("SELECT number, patient FROM parts WHERE series = ?", series)
        )
        return sorted((*dispensed.values(), *parts), key=lambda each: each.number)

    def _implants_by_lot(self, member: str) -> list[GivenItem]:
        return [
            GivenItem(
                id=_id_of(patient, gtin, lot, hospital, time_ms),
                gtin=gtin,
                lot=lot,
                time_ms=time_ms,
                patient=patient,
                followed_from="" if hospital == member else hospital,
                is_implant=True,
                is_verified=True,
            )
            for patient, gtin, lot, hospital, time_ms in self._file.rows("SELECT * FROM lot_implants ORDER BY time_ms")
        ]


def _id_of(*row: object) -> bytes:
    return sha256(msgspec.msgpack.encode(row)).digest()[:ID_BYTES]
