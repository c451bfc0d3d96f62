"""``caretrace product``: the command group. Each command's module is imported only when it is needed."""

import click

from cli.command import CommandGroup

_SECTIONS = {
    "Check": ("verify", "scan", "trace", "lot", "stock", "rights"),
    "Manufacture": ("commission", "uncommission", "correct-lot", "derive"),
    "Ship and receive": ("pack", "unpack", "ship", "shipments", "receive", "cancel", "lost", "statement"),
    "Dispense": ("dispense", "implant", "implants", "follow", "issue", "return", "decommission", "undo"),
    "Recall and quarantine": ("recall", "quarantine", "cases", "case", "resolve"),
    "Name products": ("import", "names"),
    "Exchange events": ("capture", "events"),
}


@click.group(
    cls=CommandGroup,
    sections=_SECTIONS,
    elsewhere={
        "cancel": "cli.commands.product.operations:cancel",
        "capture": "cli.commands.product.epcis:capture",
        "case": "cli.commands.product.queries:show_case",
        "cases": "cli.commands.product.queries:show_cases",
        "commission": "cli.commands.product.operations:commission",
        "correct-lot": "cli.commands.product.operations:correct_lot",
        "decommission": "cli.commands.product.operations:decommission",
        "derive": "cli.commands.product.operations:derive",
        "dispense": "cli.commands.product.operations:dispense",
        "events": "cli.commands.product.epcis:events",
        "follow": "cli.commands.product.operations:follow",
        "implant": "cli.commands.product.operations:implant",
        "implants": "cli.commands.product.operations:implants",
        "import": "cli.commands.product.catalog:import_products",
        "issue": "cli.commands.product.operations:issue",
        "lost": "cli.commands.product.operations:lost",
        "lot": "cli.commands.product.queries:show_lot",
        "names": "cli.commands.product.catalog:names",
        "pack": "cli.commands.product.operations:pack",
        "quarantine": "cli.commands.product.operations:quarantine",
        "recall": "cli.commands.product.operations:recall",
        "receive": "cli.commands.product.operations:receive",
        "resolve": "cli.commands.product.operations:resolve",
        "return": "cli.commands.product.operations:take_back",
        "rights": "cli.commands.product.queries:rights",
        "scan": "cli.commands.product.operations:scan",
        "ship": "cli.commands.product.operations:ship",
        "shipments": "cli.commands.product.queries:shipments",
        "statement": "cli.commands.product.queries:statement",
        "stock": "cli.commands.product.queries:stock",
        "trace": "cli.commands.product.queries:trace",
        "uncommission": "cli.commands.product.operations:uncommission",
        "undo": "cli.commands.product.operations:undo",
        "unpack": "cli.commands.product.operations:unpack",
        "verify": "cli.commands.product.queries:verify",
    },
)
def product() -> None:
    """Track packs and devices from their manufacturer to the patient, and check them."""
