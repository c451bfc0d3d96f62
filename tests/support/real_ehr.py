"""Medplum's FHIR router as a hospital's EHR. It has no login and no Bulk Data: ``mock_ehr`` adds a login before it."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx

from tests.support.patience import PATIENCE_S
from tests.support.real_programs import node_script, running


class RealEhr:
    """What the hospital's staff do in the EHR. ``base`` is its FHIR address."""

    def __init__(self, client: httpx.Client, base: str) -> None:
        self._client = client
        self.base = base

    def create(self, resource: dict[str, Any]) -> dict[str, Any]:
        """Store a resource, and return it with the id that the EHR has given it."""
        new = {name: value for name, value in resource.items() if name != "id"}
        return self._client.post(f"/{resource['resourceType']}", json=new).raise_for_status().json()

    def update(self, resource: dict[str, Any]) -> dict[str, Any]:
        return (
            self._client.put(f"/{resource['resourceType']}/{resource['id']}", json=resource).raise_for_status().json()
        )

    def delete(self, resource: dict[str, Any]) -> None:
        self._client.delete(f"/{resource['resourceType']}/{resource['id']}").raise_for_status()


@contextmanager
def real_ehr(folder: Path, port: int) -> Iterator[RealEhr]:
    """An empty EHR on loopback. Its log is in ``folder``."""
    base = f"http://127.0.0.1:{port}"
    with (
        running([*node_script("ehr.mjs"), str(port)], folder / "ehr.log", port=port),
        httpx.Client(base_url=base, timeout=PATIENCE_S, trust_env=False) as client,
    ):
        yield RealEhr(client, base)
