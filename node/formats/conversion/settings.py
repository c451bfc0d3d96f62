"""What a hospital has said about its own messages, so that the conversion need not guess."""

from collections.abc import Iterable

from node.settings.config import EhrSettings


class ConversionSettings:
    """The time zone, each sender's category, and the labels of tests. Letter case does not count in names and codes."""

    def __init__(self, source: EhrSettings) -> None:
        """Take them from a node's ``[source]``."""
        self.time_zone = source.time_zone
        self._categories = {name.strip().casefold(): each for name, each in source.sender_categories.items()}
        self._labels = {code.strip().casefold(): each for code, each in source.sensitive_tests.items()}

    def category_of_sender(self, application: str) -> str:
        """Return the category of the results that an application (MSH-3) sends; empty if none is set."""
        return self._categories.get(application.casefold(), "")

    def labels_of_tests(self, codes: Iterable[str]) -> frozenset[str]:
        """Return the labels, or ``genetics``, that are set for some test codes."""
        return frozenset(label for code in codes if code and (label := self._labels.get(code.casefold())))


NO_SETTINGS = ConversionSettings(EhrSettings())
