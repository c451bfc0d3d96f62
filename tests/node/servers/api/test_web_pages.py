import re
import shutil
from pathlib import Path

import httpx
import pytest

from node.servers.api.app import create_app
from node.servers.api.web_pages import FOLDER, WebFiles, web_files
from tests.support.api_server import asking, served, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.signing_clients import URL, letting_people_in
from tests.support.source_tree import files

LASTING = f"/files/{web_files().digest}"


async def answers(chain: LiveChain, north: MemberNode, folder: Path, *paths: str, **more: str) -> list[httpx.Response]:
    async with letting_people_in(services_of(north, chain), folder / "node.sock") as client:
        return [await client.get(path, headers=more) for path in paths]


async def test_anybody_gets_the_pages_with_a_policy_that_runs_nothing_else(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    first, script, style = await answers(chain, north, tmp_path, "/", f"{LASTING}/pages/app.js", f"{LASTING}/style.css")

    assert first.text.replace(LASTING, "") == (FOLDER / "index.html").read_text("utf-8")
    assert [each.headers["content-type"].partition(";")[0] for each in (script, style)] == [
        "text/javascript",
        "text/css",
    ]
    for answer in (first, script, style):
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "unsafe" not in policy
        assert answer.headers["x-content-type-options"] == "nosniff"


async def test_every_file_that_a_page_or_module_names_is_served(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    pages = await answers(chain, north, tmp_path, "/", "/staff.html", "/manifest.json")
    named = set(re.findall(r'(?:href=|src=|"src": )"(/[^"#]+)', "".join(page.text for page in pages)))
    for path in files(FOLDER):
        if path.suffix == ".js" and "vendor" not in path.parts:
            for name in re.findall(r"(?:from |import\(|URL\()'(\.[^']+)'", path.read_text("utf-8")):
                named.add(f"{LASTING}/" + (path.parent / name).resolve().relative_to(FOLDER).as_posix())

    found = await answers(chain, north, tmp_path, *sorted(named))

    assert {answer.url.path: answer.status_code for answer in found if answer.status_code != 200} == {}


async def test_browsers_keep_the_files_under_the_digest_and_ask_again_for_the_html(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    found = await answers(chain, north, tmp_path, "/", "/staff.html", f"{LASTING}/js/reader.js")

    assert [each.headers["cache-control"] for each in found] == ["no-cache", "no-cache", "max-age=31536000, immutable"]
    assert ["wasm-unsafe-eval" in each.headers["content-security-policy"] for each in found] == [False, False, True]


async def test_a_page_of_another_release_gets_no_file_and_each_response_tells_it_the_digest(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    shutil.copytree(FOLDER, tmp_path / "web")
    assert WebFiles(tmp_path / "web").digest == web_files().digest
    (tmp_path / "web" / "words" / "de.js").write_text("export default {};")
    other = WebFiles(tmp_path / "web").digest

    found = await answers(chain, north, tmp_path, f"/files/{other}/pages/app.js", "/pages/app.js", "/v1/hospitals")

    assert [each.status_code for each in found] == [404, 401, 200]
    assert found[0].headers["cache-control"] == "no-cache"
    assert {each.headers["caretrace-pages"] for each in found} == {web_files().digest}


def test_the_first_page_asks_at_once_for_all_modules_that_it_begins_with() -> None:
    preloaded = re.findall(r'rel="modulepreload" href="/([^"]+)', (FOLDER / "index.html").read_text("utf-8"))
    found = {FOLDER / "pages" / "app.js"}
    while new := {imported for path in found for imported in imports(path)} - found:
        found |= new

    assert sorted(preloaded) == sorted(path.relative_to(FOLDER).as_posix() for path in found if path.name != "app.js")


def imports(module: Path) -> set[Path]:
    named = re.findall(r"^import .* from '([^']+)'", module.read_text("utf-8"), re.MULTILINE)
    return {(module.parent / name).resolve() for name in named}


async def test_nothing_beside_the_pages_is_served(chain: LiveChain, north: MemberNode, tmp_path: Path) -> None:
    others = ("/package.json", "/vendor/README.md", "/../config.toml", "/pages/%2e%2e/%2e%2e/__init__.py", "/pages/")

    found = await answers(chain, north, tmp_path, *others)

    assert {answer.status_code for answer in found} == {401}


async def test_the_page_of_the_routes_loads_nothing_and_is_closed_unless_the_docs_are_opened(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    closed = await answers(chain, north, tmp_path, "/docs", "/openapi.json")
    app = create_app(services_of(north, chain), URL, has_open_docs=True)
    async with served(app, tmp_path / "open.sock"), asking(tmp_path / "open.sock") as client:
        opened = [await client.get(path) for path in ("/docs", "/v1/status")]

    assert [each.status_code for each in closed] == [401, 401]
    assert [each.status_code for each in opened] == [200, 401]
    assert "<code>GET /v1/status</code>" in opened[0].text
    assert re.findall(r'(?:href|src)="([^"]*)', opened[0].text) == ["/openapi.json"]


async def test_the_node_names_the_gateway_for_a_fhir_resource_that_it_lacks(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    app = create_app(services_of(north, chain))
    async with served(app, tmp_path / "node.sock"), asking(tmp_path / "node.sock") as client:
        answers = [await client.get(path) for path in ("/fhir", "/fhir/Patient/7", "/v1/nothing")]

    assert [(each.status_code, "--gateway" in each.text) for each in answers] == [(404, True)] * 2 + [(404, False)]


async def test_a_browser_that_has_a_file_is_not_sent_it_again(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    (first,) = await answers(chain, north, tmp_path, "/")

    (again,) = await answers(chain, north, tmp_path, "/", **{"if-none-match": first.headers["etag"]})

    assert (again.status_code, again.content) == (304, b"")


@pytest.mark.parametrize("path", ["/v1/genesis", "/v1/epochs", "/v1/hospitals"])
async def test_a_page_can_verify_receipts_before_it_has_a_key(
    chain: LiveChain, north: MemberNode, tmp_path: Path, path: str
) -> None:
    (found,) = await answers(chain, north, tmp_path, path)

    assert found.status_code == 200


async def test_hospitals_are_told_by_the_names_that_they_give_themselves(
    chain: LiveChain, north: MemberNode, tmp_path: Path
) -> None:
    await north.staff_lists.change("North Hospital", "privacy@north.example", {})

    (found,) = await answers(chain, north, tmp_path, "/v1/hospitals")

    assert (found.json()["member"], found.json()["service_key"]) == ("north", north.custodian.service_key.hex())
    named = {"member": "north", "name": "North Hospital", "ask": "privacy@north.example"}
    assert named in found.json()["hospitals"]
    assert {"member": "south", "name": None, "ask": None} in found.json()["hospitals"]
