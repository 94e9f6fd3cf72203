"""A botocore session that needs less memory and processor time.

It saves 6 MB by loading the AWS service models as plain dictionaries without documentation.
"""

import gzip
import json
from contextlib import suppress
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Any

from botocore.session import get_session
from botocore.utils import parse_timestamp


def lean_session() -> Any:
    """Return a new botocore session that loads service models without their documentation.

    The loader is not a public API of botocore. If it is not where it is expected, the session is an ordinary one.
    """
    session = get_session()
    with suppress(AttributeError, ValueError):
        loader = session.get_component("data_loader")
        loader.file_loader = _LeanLoader(loader.file_loader)
        session.get_component("response_parser_factory").set_parser_defaults(timestamp_parser=_timestamp)
    return session


def _timestamp(text: str) -> Any:
    """Parse the two formats that S3 uses directly. botocore's general parser takes most of a listing's time."""
    with suppress(ValueError):
        if text.endswith("Z"):
            return datetime.fromisoformat(text)
        if text.endswith(" GMT"):
            return parsedate_to_datetime(text)
    return parse_timestamp(text)


class _LeanLoader:
    """A wrapper of botocore's file loader that saves memory by loading AWS API descriptions without documentation."""

    def __init__(self, original: Any) -> None:
        self._original = original

    def __getattr__(self, name: str) -> Any:
        return getattr(self._original, name)

    def load_file(self, file_path: str) -> Any:
        plain = Path(f"{file_path}.json")
        packed = Path(f"{file_path}.json.gz")
        if not plain.is_file() and not packed.is_file():
            return self._original.load_file(file_path)
        text = plain.read_bytes() if plain.is_file() else gzip.decompress(packed.read_bytes())
        return json.loads(text, object_hook=_without_documentation)


def _without_documentation(table: dict[str, Any]) -> dict[str, Any]:
    if isinstance(table.get("documentation"), str):
        table["documentation"] = ""
    return table
