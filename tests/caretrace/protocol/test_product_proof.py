import pytest

from caretrace.protocol.product_state import LOTS, _entry
from caretrace.protocol.receipt import ReceiptError


@pytest.mark.parametrize("value", [b"", b"\xc1", b"\x97\xa1\xff"], ids=["empty", "no MessagePack", "no UTF-8"])
def test_a_signed_value_of_another_form_is_refused(value: bytes) -> None:
    with pytest.raises(ReceiptError, match="a value that cannot be decoded"):
        _entry(value, LOTS)
