"""A patient at the three steps of *Share*."""

from typing import Protocol


class Phone(Protocol):
    """Chromium or Firefox."""

    def press(self, selector: str, text: str = "") -> None: ...


def choose_hospital(phone: Phone, name: str) -> None:
    """Go from the first step to the second."""
    phone.press("[data-who='by:hospital']")
    phone.press("[data-who]", name)


def share_now(phone: Phone) -> None:
    """Accept the answers of the second step, and confirm them."""
    phone.press("#next")
    phone.press("#share-now")
