import pytest

from caretrace.protocol.codec import DecodeError, Form, encode
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import RAW, PeerRpcMethod, collect_peer_handlers, optional_codec

DOUBLE = PeerRpcMethod("double", Form(int, 9), Form(int | str, 64), 1.0, if_malformed=lambda error: error.code)
LENGTH = PeerRpcMethod("length", RAW, optional_codec(Form(int, 9)), 1.0)


class South:
    """A member's node, and the line to it."""

    garbles = False

    @DOUBLE.handler
    async def on_double(self, peer, number):
        return 2 * number if peer == "north" else 0

    @LENGTH.handler
    async def on_length(self, _peer, data):
        return len(data) or None

    async def request(self, member, service, payload, _timeout_s):
        if member != "south":
            raise PeerUnreachableError("connection refused")
        return await collect_peer_handlers(self)[service]("north", payload) + b"!" * self.garbles


async def test_both_sides_see_decoded_messages():
    assert await DOUBLE.try_request(South(), "south", 21) == 42
    assert [await LENGTH.request(South(), "south", data) for data in (b"abc", b"")] == [3, None]
    assert [await South().on_length("north", data) for data in (b"abc", b"")] == [encode(3), b""]


async def test_a_malformed_request_gets_the_declared_answer_and_is_logged(caplog):
    assert await South().on_double("west", b"\xc1") == encode("bytes.malformed")
    assert "west sent a malformed request to double" in caplog.text


@pytest.mark.parametrize(("member", "error"), [("west", PeerUnreachableError), ("south", DecodeError)])
async def test_silence_and_a_malformed_answer_are_none_for_ask_and_an_error_for_request(member, error):
    south = South()
    south.garbles = True

    assert await DOUBLE.try_request(south, member, 21) is None
    with pytest.raises(error):
        await DOUBLE.request(south, member, 21)
