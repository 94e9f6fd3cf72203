"""Keeps the last change of keys in the site directory, so that no later one builds on what a restored relay serves.

In a named network, the registry's client does that itself.
"""

from contextlib import suppress
from pathlib import Path

from rmb_peer.protocol.twin import Twin
from rmb_peer.protocol.twin_record import SignedTwin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.errors import EntryToEdit
from rmb_peer.registry.network.own_file import read_own_file, saved_record, write_own_file
from rmb_peer.runtime.configuration.site_files import own_file


async def current_twin(registry: Registry, account: bytes, config: Path | None) -> Twin | None:
    """Return the twin of `account`. A registry that has lost the saved change is first given that."""
    twin = await registry.get_by_account(account)
    if twin is None or config is None or registry.network() or (saved := saved_record(own_file(config))) is None:
        return twin
    if saved.twin.id == twin.id and saved.twin.descends_from(twin.account) and saved.twin.version > twin.version:
        with suppress(EntryToEdit):  # the site has moved to a file registry
            await registry.put_keys(saved)
            return await registry.get_by_account(account)
    return twin


def save_change(registry: Registry, record: SignedTwin, config: Path | None) -> None:
    """Save a record that the registry has accepted, unless the site belongs to a named network."""
    if config is not None and not registry.network() and not read_own_file(own_file(config)):
        write_own_file(own_file(config), [], record)
