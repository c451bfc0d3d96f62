"""Tells Sphinx how to make a site of the Markdown pages. ``scripts/site`` runs it at the top of the tree."""

from sphinx.application import Sphinx

CONTENTS = {
    "Tutorial": ["Start here <self>", "docs/tour", "docs/guide/README", "docs/glossary"],
    "Guides": ["docs/guide/[a-z]*", "docs/library", "docs/operating", "docs/upgrading"],
    "Reference": ["docs/cli", "docs/library-reference", "docs/http", "docs/spec/README", "docs/law", "CHANGELOG"],
    "Design": [
        "docs/architecture",
        "docs/security",
        "docs/reliability",
        "docs/performance",
        "docs/scaling",
        "docs/adr/README",
        "docs/contributing",
        "SECURITY",
    ],
}
BELOW = {
    "docs/adr/README": ["[0-9]*", "template"],
    "docs/law": ["templates/*"],
    "docs/library": ["../examples/README"],
    "docs/operating": ["operating/*"],
    "docs/spec/README": ["*"],
    "docs/spec/contracts": ["contracts/*"],
}
"""The pages that the sidebar shows below a page."""

project = "CareTrace"
root_doc = "README"
include_patterns = ["*.md", "docs/**.md", "docs/**.rst", "examples/*.md"]
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
myst_enable_extensions = ["html_image"]
myst_heading_anchors = 5
highlight_language = "text"
suppress_warnings = ["misc.highlighting_failure"]  # Some examples have gaps, or placeholders.
html_theme = "furo"
html_title = project
html_show_copyright = html_copy_source = False
autodoc_member_order = "bysource"


def add_contents(_app: Sphinx, page: str, source: list[str]) -> None:
    """Append a page's list of pages. It is not in the Markdown, where other readers would show it as code."""
    lists = CONTENTS if page == root_doc else {"": BELOW[page]} if page in BELOW else {}
    for caption, pages in lists.items():
        options = [":hidden:", ":glob:", *([f":caption: {caption}"] if caption else [])]
        source[0] += "\n".join(["", "```{toctree}", *options, *pages, "```", ""])


def setup(app: Sphinx) -> None:
    """Register the hook."""
    app.connect("source-read", add_contents)
