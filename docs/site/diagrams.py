"""MkDocs hook: puts Mermaid into the site. Without it, the theme would load Mermaid from another host."""

import base64
import hashlib
import subprocess
import tarfile
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

_VERSION = "11.17.2"  # the theme's styles are for version 11
_SHA512 = "PmFr1c5cSfNf5AngLLR98DrbvR4U5KeD7I+hQkGqG5w5Veu3QT4dG0qu9f99cpn/sKj2XxRBK0q7EL6hr9NY/A=="
"""Printed by `npm view @mermaid-js/tiny@VERSION dist.integrity`."""

_ARCHIVE = Path(__file__).parents[2] / f"build/mermaid-js-tiny-{_VERSION}.tgz"
_SCRIPT = "assets/mermaid/mermaid.js"
_COPIED = {"package/dist/mermaid.tiny.js": _SCRIPT, "package/LICENSE": "assets/mermaid/LICENSE.txt"}


def _is_downloaded() -> bool:
    return _ARCHIVE.exists() and hashlib.sha512(_ARCHIVE.read_bytes()).digest() == base64.b64decode(_SHA512)


def _download() -> None:
    _ARCHIVE.parent.mkdir(exist_ok=True)
    command = ["npm", "pack", "--loglevel=error", f"@mermaid-js/tiny@{_VERSION}"]
    try:
        subprocess.run(command, cwd=_ARCHIVE.parent, stdout=subprocess.DEVNULL, check=True)  # noqa: S603
    except (OSError, subprocess.CalledProcessError) as error:
        raise PluginError(f"cannot download Mermaid: {error}. The first build needs npm and its registry") from error
    if not _is_downloaded():
        raise PluginError(f"{_ARCHIVE} has a wrong checksum. Check which registry npm uses")


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the script and its licence."""
    if not _is_downloaded():
        _download()
    with tarfile.open(_ARCHIVE) as archive:
        for member, path in _COPIED.items():
            content = archive.extractfile(member)
            assert content is not None
            files.append(File.generated(config, path, content=content.read()))


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Load the script only on pages with a diagram, because it has 2 MB."""
    if 'class="mermaid"' not in html:
        return html
    return f'{html}<script src="{get_relative_url(_SCRIPT, page.url)}"></script>'
