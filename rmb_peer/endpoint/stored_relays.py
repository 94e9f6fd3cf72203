"""The relays of a site's named network, for a process that only reads what the site has stored, such as a standby."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

from rmb_peer.endpoint.relay_plan import RelayPolicy
from rmb_peer.registry.known_twins import open_known_twins
from rmb_peer.registry.urls import network_key_of
from rmb_peer.runtime.network.relay_trust import current_trust


def relay_finder(
    registry: str | None, store: str | Path, policy: RelayPolicy
) -> Callable[[], Awaitable[list[str]]] | None:
    """Return a function that returns the URLs that the site may use; `None` outside a named network.

    It reads the directory from `store`, a Redis URL or a folder, and gives the relays' pins to the current trust.
    """
    return None if (key := network_key_of(registry)) is None else partial(_stored_relays, key, store, policy)


async def _stored_relays(network_key: bytes, store: str | Path, policy: RelayPolicy) -> list[str]:
    from rmb_peer.protocol.directory.fields import COMMON
    from rmb_peer.protocol.directory.keys import NetworkKeys
    from rmb_peer.protocol.directory.state import Directory
    from rmb_peer.registry.network.stored import StoredDirectory
    from rmb_peer.transport.relay_choice import NetworkRelays

    async with open_known_twins(store) as known:
        stored = StoredDirectory(known.directory_table(), network_key)
        await stored.open(NetworkKeys(network_key))
        entries, _ = await stored.read(COMMON)
        current_trust().ended.update(await stored.ended())
    relays = NetworkRelays(Directory(entries))
    current_trust().learn(relays.current)
    urls = relays.present_urls(policy.configured)
    if not policy.configured_only:
        urls += relays.ranked(0, urls)
    return urls or list(policy.configured)
