"""MkDocs hook: adds the signature and docstring of each name that the page of the Python API lists."""

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # the tests import this module without MkDocs
    from mkdocs.structure.pages import Page

API_PAGE = "docs/reference/python-api.md"
_ROW = re.compile(r"^\| `(rmb_peer[\w.]+)` \|([^|]+)\|", re.MULTILINE)
_NAME = re.compile(r"`(\w+)`")


def listed_names(markdown: str) -> list[tuple[str, str]]:
    """Return the module and name of each entry in the page's table."""
    return [(module, name) for module, names in _ROW.findall(markdown) for name in _NAME.findall(names)]


def on_page_markdown(markdown: str, page: "Page", **_: object) -> str:
    """Append a directive for mkdocstrings for each name, and link the table's names to them."""
    if page.file.src_uri != API_PAGE:
        return markdown
    directives = [f"::: {module}.{name}" for module, name in listed_names(markdown)]
    return "\n\n".join([_ROW.sub(_with_links, markdown), "## Signatures", *directives])


def _with_links(row: re.Match[str]) -> str:
    module, names = row.groups()
    links = _NAME.sub(rf"[`\1`][{module}.\1]", names)
    return f"| `{module}` |{links}|"
