"""A botocore session that saves 6 MB by loading the AWS service models as plain dictionaries without documentation."""

import gzip
import json
from pathlib import Path
from typing import Any

from botocore.loaders import JSONFileLoader
from botocore.session import get_session


def lean_session() -> Any:
    """Return a new botocore session that loads service models without their documentation."""
    session = get_session()
    session.get_component("data_loader").file_loader = _LeanLoader()
    return session


class _LeanLoader(JSONFileLoader):  # type: ignore[misc]
    def load_file(self, file_path: str) -> Any:
        plain, packed = Path(f"{file_path}.json"), Path(f"{file_path}.json.gz")
        if not plain.is_file() and not packed.is_file():
            return super().load_file(file_path)
        text = plain.read_bytes() if plain.is_file() else gzip.decompress(packed.read_bytes())
        return json.loads(text, object_hook=_without_documentation)


def _without_documentation(table: dict[str, Any]) -> dict[str, Any]:
    if isinstance(table.get("documentation"), str):
        table["documentation"] = ""
    return table
