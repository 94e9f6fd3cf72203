"""Parsing of S3 bucket event notifications in the AWS format."""

import json
from collections.abc import Iterator
from urllib.parse import unquote_plus


def changed_objects(event: bytes) -> Iterator[tuple[str, str]]:
    """Yield the bucket and key of each object in an S3 event notification. Ignore malformed input."""
    try:
        document = json.loads(event)
    except ValueError:
        return
    records = document.get("Records") if isinstance(document, dict) else None
    for record in records if isinstance(records, list) else ():
        try:
            s3 = record["s3"]
            yield str(s3["bucket"]["name"]), unquote_plus(s3["object"]["key"])
        except (KeyError, TypeError):
            continue
