"""MkDocs hook: the site has the README and every file that its links lead to, at their paths in the repository.

So the same relative links work in a checkout and on the site. The navigation is read from the manual's index.
"""

import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel

_ROOT = Path(__file__).parents[2]
_HOME = "README.md"
_INDEX = "docs/README.md"
_LINK = re.compile(r"\[([^\]]*)\]\(([^:)#\s]+)[#)]")
_SHOWN_BY_BROWSERS = (".md", ".png", ".svg", ".txt")


def _links(page: str, text: str) -> list[tuple[str, str]]:
    """Return the label and the repository path of each relative link in a part of a page."""
    directory = posixpath.dirname(page)
    return [(label, posixpath.normpath(posixpath.join(directory, link))) for label, link in _LINK.findall(text)]


def _read(page: str) -> str:
    return (_ROOT / page).read_text(encoding="utf-8")


def _reachable() -> set[str]:
    """Return the files that a reader can reach from the README. MkDocs reports links to missing ones."""
    found: set[str] = set()
    waiting = {_HOME}
    while waiting:
        found |= waiting
        linked = {path for page in waiting if page.endswith(".md") for _, path in _links(page, _read(page))}
        waiting = {path for path in linked - found if (_ROOT / path).is_file()}
    return found


def _navigation(index: str) -> list[dict[str, Any]]:
    """Return a tab for each heading of the index, with a section for each row of its table."""
    introduction, *chapters = index.split("\n## ")
    first_pages = [path for _, path in _links(_INDEX, introduction)]
    tabs: list[dict[str, Any]] = [{"Start": [{"Overview": _HOME}, *first_pages, {"All pages": _INDEX}]}]
    for chapter in chapters:
        title, *lines = chapter.splitlines()
        rows = [line.split("|")[1:3] for line in lines if _LINK.search(line)]
        sections = [{subject.strip(): [path for _, path in _links(_INDEX, cell)]} for subject, cell in rows]
        tabs.append({title: sections})
    return tabs


def on_config(config: MkDocsConfig) -> None:
    """Set the navigation."""
    config.nav = _navigation(_read(_INDEX))


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Keep the theme's files, and add ours. Source code becomes a text file, which a browser shows."""
    site = Files(file for file in files if file.src_dir != config.docs_dir)
    for path in sorted(_reachable()):
        file = File(path, str(_ROOT), config.site_dir, config.use_directory_urls, inclusion=InclusionLevel.INCLUDED)
        if not path.endswith(_SHOWN_BY_BROWSERS):
            file.dest_uri = f"{path}.txt"
        site.append(file)
    return site
