"""The data format version in Redis: written by the first program that opens the database, and checked by later ones.

A database without a version has format 1.
"""

from collections.abc import Awaitable
from typing import Any, cast

from redis.exceptions import RedisError

from rmb_peer import __version__
from rmb_peer.protocol.errors import LocalError

FORMAT = 1
"""The version of the data layout in Redis with which a new database starts."""

FORMAT_SINCE = "0.1.0"
"""The first release of rmb-peer that can read `FORMAT`."""

NETWORK_FORMAT = 2
"""The version of a relay's data once it is in a named network. It must not be served as an open registry."""

NEW_KEY_FORMAT = 3
"""The version of a relay's data once its network's signing key was replaced. A reader must reject the former key."""

COMPACT_FORMAT = 2
"""The version of a gateway's data once it has sets of deduplication marks. `marks.lua` writes both."""

FILES_FORMAT = 3
"""The version of a gateway's data while messages have files. `unneeded_files.lua` raises and lowers it."""

VERSION = "version"
RELEASE = "release"
RESTORING = "restoring"
"""Field names in the Redis hash that describes the data format.

They hold the format version, the first release that reads it, and a marker for an unfinished restore.
"""


class DataUnfit(LocalError):
    """The stored data is unusable: its format is too new for this release, or a restore was interrupted.

    The message says what to do.
    """


def check_fields(fields: dict[bytes, bytes], where: str, *, newest: int = FORMAT) -> None:
    """Check that this release of rmb-peer can read stored data, given the Redis hash that describes its format. No I/O.

    Args:
        fields: that hash: the format version, the first release that reads it, and any marker of an unfinished restore.
        where: the name of the data source, for error messages.
        newest: the newest version that the program reads.

    Raises:
        DataUnfit: the format is too new, or a restore was interrupted.
    """
    if RESTORING.encode() in fields:
        raise DataUnfit(f"{where} holds a partially restored backup: run the restore again")
    version = fields.get(VERSION.encode(), b"1")
    if not version.isdigit() or int(version) > newest:
        since = fields.get(RELEASE.encode(), b"").decode(errors="replace")
        wanted = f"release {since} or later" if since else "a later release"
        raise DataUnfit(
            f"{where} has data of format {version.decode(errors='replace')}, and this release, {__version__}, reads "
            f"up to {newest}: install {wanted}, or restore a backup from before the upgrade, which lacks later messages"
        )


def format_fields(version: int) -> dict[Any, Any]:
    """Return the hash that describes a format. No release number is given for one that is newer than `FORMAT`."""
    return {VERSION: version, RELEASE: FORMAT_SINCE if version <= FORMAT else ""}


async def check_format(store: Any, key: str, where: str, *, newest: int = FORMAT) -> None:
    """Check the data format version in Redis, and write it if it is missing.

    Args:
        store: a redis-py client, for one server or a cluster.
        key: the hash that holds the version.
        where: the name of the server, for error messages.
        newest: the newest version that the program reads.

    Raises:
        DataUnfit: the format is too new, or a restore was interrupted.
        RedisError: the version cannot be read.
    """
    fields = await cast(Awaitable[dict[bytes, bytes]], store.hgetall(key))
    check_fields(fields, where, newest=newest)
    if not fields:
        try:
            if await store.hsetnx(key, VERSION, FORMAT):  # another process may have written a later one
                await store.hset(key, RELEASE, FORMAT_SINCE)
        except RedisError:
            return  # Redis is rejecting writes; the next start tries again
