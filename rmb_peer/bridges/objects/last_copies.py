"""The copies that stay while a download fails for a reason outside the target. No deletion can help that download."""

from collections.abc import Callable, Iterable
from functools import cache

from rmb_peer.bridges.core.parts import SMALL_BYTES
from rmb_peer.bridges.objects.database import Database
from rmb_peer.bridges.objects.subscriber_db import PendingObject
from rmb_peer.bridges.s3.store import LAST_CHARACTER

_COPIES = "SELECT key, max(id) FROM objects WHERE subscription = :id AND held_etag NOTNULL AND held_size > :size"
_IN_FOLDER = " AND key BETWEEN :folder AND :end AND NOT instr(substr(key, length(:folder) + 1), '/')"


class LastCopies:
    """Chooses the copies that each failing download may be meant to replace. It does so once, as that needs a scan."""

    def __init__(self, database: Database, subscription: int) -> None:
        self._database = database
        self._id = subscription
        self._chosen: dict[PendingObject, set[str]] = {}

    def keys_for(self, downloads: Iterable[PendingObject]) -> set[str]:
        """Return the keys of the copies that stay for these `downloads`."""
        newest = cache(self._newest)
        known = self._chosen
        chosen = {one: known[one] if one in known else _choose(one, newest) for one in downloads}
        self._chosen = chosen
        return {key for keys in chosen.values() for key in keys}

    def _newest(self, folder: str | None, size: int) -> str | None:
        """Return the key that came last among the copies above `size` bytes in `folder`, or in the whole bucket."""
        query = _COPIES if folder is None else _COPIES + _IN_FOLDER
        values = {"id": self._id, "size": size, "folder": folder, "end": f"{folder}{LAST_CHARACTER}"}
        with self._database.look() as rows:
            key: str | None = rows.execute(query, values).fetchone()[0]
        return key


def _choose(download: PendingObject, newest: Callable[[str | None, int], str | None]) -> set[str]:
    folder = download.key[: download.key.rfind("/") + 1]
    # The newest copy may be only the checksum file of the backup that fails.
    sizes = (0, SMALL_BYTES) if download.size > SMALL_BYTES else (0,)
    keys = (newest(folder, size) or newest(None, size) for size in sizes)
    return set(filter(None, keys))
