"""Checks the objects of a NATS object store against the digests in their metadata, while their chunks pass."""

import hashlib
import json
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from typing import Any

from rmb_peer.bridges.core.records import Record
from rmb_peer.bridges.core.stores import chunk_count, is_object_info, object_info

UPLOADS_MAX = 256
"""Number of unfinished uploads to an object store that are remembered."""

_SHA_256 = "SHA-256="


class ObjectDigests:
    """The number of chunks of each unfinished upload, and their hash."""

    def __init__(self) -> None:
        self._uploads: dict[str, tuple[int, Any]] = {}

    def corrupt_in(self, records: Iterable[Record]) -> list[Record]:
        """Return the metadata among the next `records` whose chunks have all passed, with another digest."""
        corrupt = []
        for record in records:
            if not is_object_info(record.subject):
                self._add_chunk(record)
            elif (info := object_info(record.payload)) and info.nuid in self._uploads:
                count, hashed = self._uploads.pop(info.nuid)
                stated = str(json.loads(record.payload).get("digest")).rstrip("=")
                found = _SHA_256 + urlsafe_b64encode(hashed.digest()).decode().rstrip("=")
                if count == chunk_count(record.payload) and stated.startswith(_SHA_256) and stated != found:
                    corrupt.append(record)
        return corrupt

    def _add_chunk(self, record: Record) -> None:
        nuid = record.subject.rpartition(".")[2]
        count, hashed = self._uploads.pop(nuid, None) or (0, hashlib.sha256())
        hashed.update(record.payload)
        self._uploads[nuid] = count + 1, hashed
        if len(self._uploads) > UPLOADS_MAX:
            del self._uploads[next(iter(self._uploads))]
