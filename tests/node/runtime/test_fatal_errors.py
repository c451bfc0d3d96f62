from node.ledger.network.tcp import AddressInUseError
from node.runtime.supervision import start_error_of
from node.settings.config import ConfigError


def test_settings_that_are_found_wrong_while_the_node_starts_are_told_in_words() -> None:
    wrong = ConfigError(
        "config.invalid", "gateway.programs.lab.keys: lab.json: No such file", "gateway.programs.lab.keys"
    )

    told = start_error_of(BaseExceptionGroup("", [wrong]))

    assert told is not None
    assert (told.code, str(told)) == ("config.invalid", "gateway.programs.lab.keys: lab.json: No such file")


def test_who_starts_a_node_at_a_port_that_is_taken_is_told_how_to_take_another() -> None:
    told = start_error_of(BaseExceptionGroup("", [AddressInUseError("/ip4/127.0.0.1/tcp/4101")]))

    assert told is not None
    assert "members move --port" in (told.hint or "")
