"""The benchmark's baseline: a FHIR server that has only SQLite, behind the node's HTTP server and FastAPI.

It has no login, consent, encryption, trail or replica. ``python -m testnet.plain_server FILE`` listens on loopback,
prints its port, and ends when its standard input is closed.
"""

import sqlite3
import sys
from contextlib import closing

import trio
from fastapi import FastAPI, Request, Response

from node.servers.api.responses import FHIR_MEDIA_TYPE
from node.servers.api.server import listen_tcp, serve


def create_app(database: sqlite3.Connection) -> FastAPI:
    """Return an application that stores resources as they come, and reads them by their ids."""
    app = FastAPI()
    database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE resources (id INTEGER PRIMARY KEY, content BLOB)")

    @app.post("/fhir/Observation")
    async def create(request: Request) -> dict[str, int | None]:
        content = await request.body()
        with database:
            return {"id": database.execute("INSERT INTO resources (content) VALUES (?)", (content,)).lastrowid}

    @app.get("/fhir/Observation/{number}")
    async def read(number: int) -> Response:
        row = database.execute("SELECT content FROM resources WHERE id = ?", (number,)).fetchone()
        return Response(row[0], media_type=FHIR_MEDIA_TYPE) if row else Response(status_code=404)

    return app


async def _serve(database: sqlite3.Connection) -> None:
    listener = listen_tcp("127.0.0.1", 0)
    stop = trio.Event()
    sys.stdout.write(f"{listener.getsockname()[1]}\n")
    sys.stdout.flush()

    async def stop_with_parent() -> None:
        await trio.lowlevel.wait_readable(sys.stdin.fileno())
        stop.set()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop_with_parent)
        await serve(create_app(database), [listener], stop, connections_max=100)


if __name__ == "__main__":
    with closing(sqlite3.connect(sys.argv[1])) as opened:
        trio.run(_serve, opened)
