"""Reads charts at real nodes, without depending on how fast their workers and their peers are."""

from testnet.cluster import read_metrics
from testnet.fhir_client import FhirClient, FhirRequestError
from tests.support.patience import PATIENCE_S, until

WORKERS = (
    *("source_inbox", "source_parked", "source_files", "source_first"),
    *("registrations", "conversions", "discovery", "treatments"),
)
"""What stands between an acknowledged message and its reader. Older releases lack some of them."""
LATE_ANSWERS = ("custodian.unreachable", "source.unreachable", "source.copying", "source.matching")


def await_charts(network, within_s=PATIENCE_S):
    """Wait until north and south are connected, have the same blocks, and have no work left on any chart."""

    def backlogs():
        found = []
        for name in ("north", "south"):
            metrics = read_metrics(network.place(name))
            found += [(name, each) for each in WORKERS if metrics.get(f'work_pending{{follower="{each}"}}')]
            found += [(name, peer) for peer in network.status(name)["peers"] if not peer["connected"]]
        return found

    def is_idle():
        return network.is_level() and not backlogs()

    # Twice, because one node's last job may make work for the node that was asked before it.
    until(lambda: is_idle() and is_idle(), within_s, lambda: str(backlogs()), every_s=0.3)


class UnhurriedReader(FhirClient):
    """Asks again if a response says that a hospital was late: nodes wait only a second or two for each other.

    Every other gap reaches the test, and so does a response that omits something without a gap.
    """

    def ask(self, path):
        ask_once = super().ask
        responses = []

        def is_answered():
            try:
                responses.append(ask_once(path))
            except FhirRequestError as error:
                if not _is_late(error):
                    raise
                responses.append(error)
            return not _is_late(responses[-1])

        until(is_answered, tell=lambda: str(responses[-1]), every_s=1)
        return responses[-1]


def _is_late(response):
    return any(code in str(response) for code in LATE_ANSWERS)
