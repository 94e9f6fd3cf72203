"""The network's setting `--safe-defaults`. It is an entry of the directory, so every relay and backup has it."""

import logging

from relay.directory.store import DirectoryStore
from relay.directory.writer import DirectoryWriter, NotPrimary
from rmb_peer.protocol.directory.facts import DEFAULTS_PLACE, Defaults, fact_of
from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("relay.network")


async def has_safe_defaults(store: DirectoryStore) -> bool:
    """Return whether the network has the setting. Raises `RegistryUnavailable`."""
    return Defaults(is_safe=True) in map(fact_of, await store.get([DEFAULTS_PLACE]))


async def store_safe_defaults(writer: DirectoryWriter, wanted: bool | None) -> None:
    """Store the value of the flag, if it is given and new. Raises `RegistryUnavailable`.

    A relay that is not the primary only warns: its flag may date from before a promotion, and must not stop its start.
    """
    if wanted is None or wanted == await has_safe_defaults(writer.store):
        return
    try:
        await writer.add(Defaults(wanted))
    except NotPrimary as error:
        flag = "--safe-defaults" if wanted else "--no-safe-defaults"
        event(_LOG, logging.WARNING, f"{flag} has no effect at this relay", reason=error.detail)
