"""The token socket turns each failure into the answer that the node's other routes give."""

import pytest

from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release.fetcher import CustodianUnreachableError
from node.hospital.sso.access import record_unavailable_error
from node.hospital.sso.schemas import FailureKind
from node.servers.api.access import read_error_to_problem
from node.servers.token_socket.routes import STATUSES, error_to_problem

CODES = (
    "access.not_found",
    "custodian.no_trace",
    "record.damaged",
    "record.erased",
    "record.not_held",
    "vault.unreachable",
    "of.a_newer_release",
)


def test_every_failure_has_a_status_of_its_own() -> None:
    assert len({STATUSES[failure] for failure in FailureKind}) == len(FailureKind)


@pytest.mark.parametrize(
    "error",
    [*(ReleaseRefusedError(code, "why") for code in CODES), CustodianUnreachableError("south", 0, "why")],
    ids=lambda error: error.code,
)
def test_a_custodians_refusal_is_answered_alike_with_a_login_and_with_a_key(
    error: ReleaseRefusedError | CustodianUnreachableError,
) -> None:
    with_login = error_to_problem(record_unavailable_error(error)).response()
    with_key = read_error_to_problem(error).response()

    assert (with_login.status_code, with_login.body) == (with_key.status_code, with_key.body)
    assert with_login.headers == with_key.headers
