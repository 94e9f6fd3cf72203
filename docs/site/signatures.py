"""MkDocs hook: adds the signature and docstring of each name that the page of the Python API lists."""

import re

from mkdocs.structure.pages import Page

_API_PAGE = "docs/reference/python-api.md"
_ROW = re.compile(r"^\| `(rmb_peer[\w.]+)` \|([^|]+)\|", re.MULTILINE)
_NAME = re.compile(r"`(\w+)`")


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Append a directive for mkdocstrings for each name, and link the table's names to them."""
    if page.file.src_uri != _API_PAGE:
        return markdown
    directives = [f"::: {module}.{name}" for module, names in _ROW.findall(markdown) for name in _NAME.findall(names)]
    return "\n\n".join([_ROW.sub(_with_links, markdown), "## Signatures", *directives])


def _with_links(row: re.Match[str]) -> str:
    module, names = row.groups()
    links = _NAME.sub(rf"[`\1`][{module}.\1]", names)
    return f"| `{module}` |{links}|"
