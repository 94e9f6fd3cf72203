"""The names under which the gateway's relays accept messages, which may differ from the addresses that it dials."""

from collections.abc import Iterable
from contextlib import suppress

from rmb_peer.protocol.errors import OtherError
from rmb_peer.registry.discovered import describe_relay
from rmb_peer.registry.tfchain.records import without_port
from rmb_peer.transport.outgoing_envelope import LinkStatus


class RelayAliases:
    """Asks relays for their names.

    Attributes:
        names: the names without ports, by the relay's URL. A relay that tells none, such as rmb-rs, has an empty set.
    """

    def __init__(self) -> None:
        self.names: dict[str, set[str]] = {}
        self._asked_after: dict[str, tuple[float, str] | None] = {}

    async def learn(self, links: Iterable[LinkStatus]) -> None:
        """Ask each relay that has not responded yet, or that may have been restarted since."""
        for link in links:
            if link.url not in self.names or self._asked_after[link.url] != link.last_error:
                with suppress(OtherError):  # the next call asks again
                    self.names[link.url] = await _names_of(link.url)
                    self._asked_after[link.url] = link.last_error


async def _names_of(url: str) -> set[str]:
    body = (await describe_relay(url)).body
    names = body.get("domains") if isinstance(body, dict) else None
    return {without_port(str(name)) for name in names} if isinstance(names, list) else set()
