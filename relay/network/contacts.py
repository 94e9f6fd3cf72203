"""When each site of a named network was last in contact with this relay, and which release it runs."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store


class Contact(NamedTuple):
    """A site's last contact with this relay.

    Attributes:
        at_s: its time, in Unix seconds.
        version: the release that the site has stated; `None` if it has stated none.
    """

    at_s: int
    version: str | None


async def read_contacts(store: Store, twins: Sequence[int]) -> dict[int, Contact]:
    """Return the last contact of those of the sites that have had one."""
    redis: Any = store
    stored = await answer_of(redis.hmget(keys.CONTACTS, twins)) if twins else []
    fields = {twin: value.decode().partition(" ") for twin, value in zip(twins, stored, strict=True) if value}
    return {twin: Contact(int(at_s), version or None) for twin, (at_s, _, version) in fields.items()}
