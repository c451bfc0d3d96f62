"""``caretrace product``: the command group. Each command's module is imported only when it is needed."""

import click

from cli.command import CommandGroup

_SECTIONS = {
    "Check": ("verify", "scan", "trace", "lot", "lots", "stock", "rights"),
    "Manufacture": ("commission", "uncommission", "correct-lot"),
    "Ship and receive": ("pack", "unpack", "ship", "shipments", "receive", "cancel", "lost"),
    "Dispense": ("dispense", "implant", "implants", "correct-implant", "issue", "return", "decommission", "undo"),
    "Recall and quarantine": ("recall", "undo-recall", "report", "quarantine", "cases", "case", "resolve"),
    "Name products": ("import", "names"),
    "Exchange events": ("capture", "events"),
}


@click.group(
    cls=CommandGroup,
    sections=_SECTIONS,
    unlisted=("derive", "follow", "statement"),
    elsewhere={
        "cancel": "cli.commands.product.operations:cancel_shipment",
        "capture": "cli.commands.product.epcis:capture_epcis_document",
        "case": "cli.commands.product.queries:show_quarantine",
        "cases": "cli.commands.product.queries:list_open_quarantines",
        "commission": "cli.commands.product.operations:commission_packs",
        "correct-implant": "cli.commands.product.implant_entries:correct_implant",
        "correct-lot": "cli.commands.product.operations:correct_lot",
        "decommission": "cli.commands.product.operations:decommission_packs",
        "derive": "cli.commands.product.operations:declare_source_lots",
        "dispense": "cli.commands.product.operations:dispense_to_patient",
        "events": "cli.commands.product.epcis:list_epcis_events",
        "follow": "cli.commands.product.operations:track_transferred_implants",
        "implant": "cli.commands.product.operations:record_implant",
        "implants": "cli.commands.product.operations:list_implants",
        "import": "cli.commands.product.catalog:import_products",
        "issue": "cli.commands.product.operations:issue_to_ward",
        "lost": "cli.commands.product.operations:report_shipment_lost",
        "lot": "cli.commands.product.queries:show_lot",
        "lots": "cli.commands.product.lots:list_lots",
        "names": "cli.commands.product.catalog:list_product_catalog",
        "pack": "cli.commands.product.operations:pack_container",
        "quarantine": "cli.commands.product.operations:quarantine_packs",
        "recall": "cli.commands.product.recalls:recall_lot_or_packs",
        "receive": "cli.commands.product.operations:receive_shipment",
        "report": "cli.commands.product.suspect_packs:report_suspect_pack",
        "resolve": "cli.commands.product.operations:resolve_quarantine",
        "return": "cli.commands.product.operations:accept_returned_pack",
        "rights": "cli.commands.product.queries:list_prefixes_and_regulators",
        "scan": "cli.commands.product.operations:record_pack_scan",
        "ship": "cli.commands.product.operations:ship_goods",
        "shipments": "cli.commands.product.queries:list_shipments",
        "statement": "cli.commands.product.queries:write_dscsa_statement",
        "stock": "cli.commands.product.queries:list_stock",
        "trace": "cli.commands.product.traces:show_pack_history",
        "uncommission": "cli.commands.product.operations:undo_commission",
        "undo": "cli.commands.product.operations:undo_dispense_or_decommission",
        "undo-recall": "cli.commands.product.recalls:undo_local_recall",
        "unpack": "cli.commands.product.operations:unpack_container",
        "verify": "cli.commands.product.queries:verify_pack_authenticity",
    },
)
def product() -> None:
    """Track packs and devices from their manufacturer to the patient, and check them."""
