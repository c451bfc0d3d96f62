"""What a clerk does on the page of the desk."""

from tests.support.browser import Browser

CODE_FOR_DESK = "return document.querySelector('#code-for-desk').dataset.code"


def search(desk: Browser, name: str, born: str, finder: str = "#find-person") -> None:
    desk.write(f"{finder} .find [name=name]", name)
    desk.write(f"{finder} .find [name=birth_date]", born)
    desk.press(f"{finder} .find button")


def add_person(desk: Browser, name: str, born: str, number: str, finder: str = "#find-person") -> None:
    """Search for somebody whom the hospital does not know, and store them."""
    search(desk, name, born, finder)
    desk.press(f"{finder} .add-person")
    desk.write(f"{finder} .patient-name [name=number]", number)
    desk.press(f"{finder} .patient-name button")
    desk.see("#visitor", name)


def scan_phone(desk: Browser, phone: Browser) -> None:
    """Scan the code that a phone shows for the desk."""
    phone.see("#code-for-desk")
    desk.write("#desk [name=code]", phone.run(CODE_FOR_DESK))
    desk.press("#desk button")


def register_phone(desk: Browser, phone: Browser, name: str, number: str) -> None:
    """Register somebody new, who shows the code for the desk."""
    desk.press("nav a", "Registration")
    add_person(desk, name, "3.2.1950", number)
    scan_phone(desk, phone)
    desk.press("#confirm")
    desk.see("#registered", name)
