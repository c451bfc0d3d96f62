"""This member's names for products."""

from collections.abc import Iterable

import msgspec

from caretrace.answers.product import Product
from node.hospital.supply_chain.stock_store.file import StockFile


class ProductCatalog:
    """Reads and writes the product names in ``book.db``."""

    def __init__(self, file: StockFile) -> None:
        """Use ``StockStore.catalog``."""
        self._file = file

    def product(self, gtin: str) -> Product | None:
        """Return this member's name for a product; None if it has not named it."""
        rows = self._file.rows("SELECT name, strength FROM products WHERE gtin = ?", gtin)
        return Product(gtin=gtin, name=rows[0][0], strength=rows[0][1]) if rows else None

    def products(self) -> list[Product]:
        """Return the products that this member has named, by name."""
        rows = self._file.rows("SELECT * FROM products ORDER BY name COLLATE NOCASE, gtin")
        return [Product(gtin=gtin, name=name, strength=strength) for gtin, name, strength in rows]

    def change_products(self, *, put: Iterable[Product], remove: Iterable[str]) -> None:
        """Store the names of products, and remove those of some GTINs, in one transaction."""
        with self._file.transaction() as connection:
            connection.executemany("DELETE FROM products WHERE gtin = ?", ((gtin,) for gtin in remove))
            connection.executemany(
                "INSERT OR REPLACE INTO products VALUES (?, ?, ?)", map(msgspec.structs.astuple, put)
            )
