"""The order in which an import adds entries that refer to each other."""

import json

from cli.commands.record.bundle_reader import ClassifiedResource
from node.formats.analysis.classification import Classification
from node.formats.analysis.identity_keys import dependency_order


def resource(name: str, *references: str, source: str | None = None) -> ClassifiedResource:
    content = json.dumps([{"reference": each} for each in references]).encode()
    return ClassifiedResource(
        type="Basic",
        title=name,
        classification=Classification(categories=("document",)),
        content=content,
        source=source or name,
        name=name,
    )


def test_entries_come_behind_those_that_they_refer_to_and_circles_end() -> None:
    resources = [
        resource("Basic/1", "Basic/3", "Basic/2"),
        resource("Basic/2"),
        resource("Basic/3", "urn:uuid:4"),
        resource("Basic/4", "Basic/1", source="urn:uuid:4"),
    ]

    order = list(dependency_order(resources))

    assert order == [3, 2, 1, 0]


def test_a_long_chain_of_references_is_followed_to_its_end() -> None:
    resources = [resource(f"Basic/{number}", f"Basic/{number + 1}") for number in range(5000)]

    assert list(dependency_order(resources)) == list(reversed(range(5000)))
