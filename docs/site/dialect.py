"""MkDocs hook: translates GitHub's Markdown, in which the pages are written, for Python-Markdown.

Python-Markdown needs a blank line before each block, and four spaces before the content of a list item. Otherwise it
silently joins a list to the paragraph above, or restarts the numbers after a code block.
"""

import re

from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode

_PARSER = MarkdownIt().enable("table")
_MARKER = re.compile(r"\S+ +")
_INDENT = 4


def _indent_content(item: SyntaxTreeNode, lines: list[str]) -> None:
    assert item.map is not None
    first, end = item.map
    marker = _MARKER.search(lines[first])
    missing = _INDENT - len(marker[0]) if marker else 0
    for number in range(first + 1, end):
        lines[number] = " " * missing + lines[number]


def _needs_blank_line(block: SyntaxTreeNode) -> bool:
    previous = block.previous_sibling
    if previous is None or block.type in ("tbody", "tr"):
        return False
    return block.type != "list_item" or len(previous.children) > 1


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return the page with that indentation and those blank lines."""
    lines = markdown.split("\n")
    starts = set()
    for block in SyntaxTreeNode(_PARSER.parse(markdown)).walk(include_self=False):
        if block.type == "list_item":
            _indent_content(block, lines)
        if block.map and _needs_blank_line(block):
            starts.add(block.map[0])
    for number in starts:
        if lines[number - 1].strip("> "):
            lines[number] = "\n" + lines[number]
    return "\n".join(lines)


def on_page_content(html: str, **_: object) -> str:
    """Remove the backslash that protects a `|` in a table's cell. Python-Markdown keeps it inside code."""
    return re.sub(r"<td.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)
