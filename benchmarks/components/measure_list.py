"""What a long list and the proof of a line cost: ``python -m benchmarks.components.measure_list``.

It prints processor time: that of the node and of the client together.
"""

import json
import sys
import time
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import trio

from caretrace.protocol.access import ReceiveAccess, RequestAccess, ServeAccess
from caretrace.protocol.transaction import derived_id
from node.hospital.access_log.entries import Access, Line
from tests.support.api_server import operating, services_of
from tests.support.fixtures.checkpoints_and_proofs_fixtures import DAY_MS, DID, NUMBER, Logged
from tests.support.hospitals import PIA
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

LINES = 10_000
MONTHS = 12
OUTCOMES = 10_000
TOGETHER = 25
PATIENTS = 8000


def look(logged: Logged, number: int, patient: str = NUMBER) -> Access:
    time_ms = logged.chain.time_ms - number * 3_000_000
    who = f"nurse {number % 90}"
    return Access(
        patient,
        Line(
            time_ms=time_ms,
            who=who,
            name=who.title(),
            act="read",
            what=f"Observation/{number}",
            purpose="TREAT",
            outcome="ok",
            source="ehr",
        ),
    )


async def fill(logged: Logged) -> None:
    """Give pia a long log, then an hour with many patients, and a long trail."""
    chain = logged.chain
    own_log = logged.north.access_log
    await logged.north.mrn_index.link(PIA.key, [NUMBER])
    for _ in range(MONTHS):
        chain.time_ms += 31 * DAY_MS
        own_log.ingest([look(logged, number) for number in range(LINES // MONTHS + 1)], chain.time_ms)
    own_log.ingest([look(logged, 0, f"urn:other|{number}") for number in range(PATIENTS)], chain.time_ms)
    await logged.seal(0)
    reader = Actor("reader")
    chain.enrol(reader)
    chain.grant(PIA, provision(practitioners=(reader.key,), purposes=("TREAT",)))
    for _ in range(OUTCOMES // (3 * TOGETHER) + 1):
        chain.wait(60)
        request = RequestAccess(logged.record, "TREAT")
        asked = chain.order(*(chain.sign("access.request", request, [reader], "south") for _ in range(TOGETHER)))
        assert {each.code for each in asked} == {"ok"}
        accesses = [derived_id(each.id) for each in asked]
        chain.order(*(chain.sign("access.served", ServeAccess(each), [service("north")]) for each in accesses))
        chain.order(*(chain.sign("access.received", ReceiveAccess(each), [reader], "south") for each in accesses))


async def measure(logged: Logged, socket: Path) -> None:
    await fill(logged)
    async with operating(services_of(logged.north, logged.chain), socket) as client:

        async def timed(path: str, **query: str) -> tuple[str, bytes]:
            spent = []
            for _ in range(5):
                began_s = time.process_time()
                answer = (await client.get(path, params={"patient": DID} | query)).raise_for_status()
                spent.append(1000 * (time.process_time() - began_s))
            return f"{median(spent):.0f} ms (at most {max(spent):.0f}), {len(answer.content)} bytes", answer.content

        whole, _ = await timed("/v1/looks")
        of_log, page = await timed("/v1/looks", trails="none")
        proof, _ = await timed("/v1/looks/proof", member="north", line=json.loads(page)["looks"][0]["line"])
    sys.stdout.write(f"first page: {whole}\nfirst page of the log alone: {of_log}\nproof of a line: {proof}\n")


def main() -> None:
    with TemporaryDirectory() as folder:
        logged = Logged(Path(folder))
        trio.run(measure, logged, Path(folder) / "node.sock")
        logged.chain.close()


if __name__ == "__main__":
    main()
