"""The site names that a gateway or bridge has pinned, read without asking a registry."""

from rmb_peer.registry.known_twins import KnownTwins


async def pinned_ids(known: KnownTwins) -> dict[str, int]:
    """Return the twin id of each pinned name. A name that was pinned to different twins in two registries is left out.

    Raises:
        RegistryUnavailable: the pins cannot be read.
    """
    found: dict[str, set[int]] = {}
    for registry in await known.name_pins().registries():
        ids, _ = await known.under([registry]).name_pins().read_all()
        for name, twin in ids.items():
            found.setdefault(name, set()).add(twin)
    return {name: twins.pop() for name, twins in found.items() if len(twins) == 1}
