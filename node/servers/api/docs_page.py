"""Shows an OpenAPI document as one web page, for ``/docs``.

The page has no script and loads nothing. So it works without the internet, and no other site's code runs in the origin
where browsers keep people's keys.
"""

from html import escape
from typing import Any

from starlette.requests import Request
from starlette.responses import HTMLResponse

_HEADERS = {"content-security-policy": "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'"}
_STYLE = """
:root { color-scheme: light dark; }
body { max-width: 60rem; margin: auto; padding: 1rem; font: 1rem/1.5 system-ui; overflow-wrap: anywhere; }
details { padding-block: .4rem; border-top: 1px solid #8886; }
summary code { font-weight: bold; }
pre { white-space: pre-wrap; }
"""


async def docs_page(request: Request) -> HTMLResponse:
    """Respond with the routes of the app that has received the request."""
    document = request.app.openapi()
    routes = "".join(
        _route(f"{method.upper()} {path}", operation)
        for path, operations in sorted(document["paths"].items())
        for method, operation in operations.items()
    )
    page = f"""<!doctype html>
<html lang="en"><meta name="viewport" content="width=device-width">
<title>CareTrace's HTTP routes</title><style>{_STYLE}</style>
<main><h1>CareTrace's HTTP routes</h1>
<p><a href="/openapi.json">/openapi.json</a> also describes the bodies and responses. Any OpenAPI tool can open it.</p>
{_paragraphs(document["info"]["description"])}{routes}</main></html>"""
    return HTMLResponse(page, headers=_HEADERS)


def _route(name: str, operation: dict[str, Any]) -> str:
    heading = f"<summary><code>{escape(name)}</code> {escape(operation['summary'])}</summary>"
    parameters = "".join(map(_parameter, operation.get("parameters", [])))
    return f"<details>{heading}{_paragraphs(operation['description'])}<ul>{parameters}</ul></details>"


def _parameter(parameter: dict[str, Any]) -> str:
    place = parameter["in"] + (", required" if parameter.get("required") else "")
    description = _inline(parameter.get("description", ""))
    return f"<li><code>{escape(parameter['name'])}</code> ({escape(place)}) {description}</li>"


def _paragraphs(text: str) -> str:
    return "".join(map(_paragraph, text.split("\n\n")))


def _paragraph(text: str) -> str:
    """Return the HTML of a paragraph. An indented or fenced one is an example."""
    if text.startswith(("    ", "```")):
        return f"<pre>{escape(text.removeprefix('```sh').removesuffix('```'))}</pre>"
    return f"<p>{_inline(text)}</p>"


def _inline(text: str) -> str:
    """Return a text with the only markup that descriptions use: code in backticks, and bold between two asterisks."""
    html = escape(text).replace("``", "`")
    for mark, tag in (("`", "code"), ("**", "b")):
        html = "".join(f"<{tag}>{each}</{tag}>" if place % 2 else each for place, each in enumerate(html.split(mark)))
    return html
