"""A member's request that meets a fault of the store is refused, and does not end the node."""

from unittest.mock import AsyncMock

import pytest

from node.hospital.vault.errors import DiskMissingError, RowDamagedError, VaultFullError
from node.ledger.network.peers import PeerRequestRefusedError
from node.runtime.supervision import refuse_on_vault_error


@pytest.mark.parametrize(
    "fault", [DiskMissingError("/srv"), RowDamagedError("/srv"), ExceptionGroup("", [VaultFullError("/srv")])]
)
async def test_the_member_is_refused_and_only_the_log_names_the_place(fault, caplog):
    with pytest.raises(PeerRequestRefusedError) as refusal:
        await refuse_on_vault_error(AsyncMock(side_effect=fault))("south", b"")

    assert "/srv" not in str(refusal.value)
    assert "a request of south is refused: /srv" in caplog.text


async def test_an_internal_error_is_not_hidden():
    with pytest.raises(KeyError):
        await refuse_on_vault_error(AsyncMock(side_effect=KeyError))("south", b"")
