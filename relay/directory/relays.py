"""The relays of the network by name, for forwarding to them and for authenticating them. No I/O."""

import ssl
import time
from collections.abc import Sequence
from urllib.parse import urlsplit

from relay.directory.application import names_of
from relay.directory.live import LiveDirectory
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.directory.facts import Relay, Retirement, fact_of
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.runtime.network.relay_trust import RelayTrust


def leaving_relays(directory: Directory) -> dict[Relay, int]:
    """Return the retired relays that may still hand on their messages, each with its `Retirement.sends_until`."""
    found = {}
    for key in directory.retired:
        match [fact_of(entry) for entry in map(directory.get, (Relay(key, "").place, Retirement(key).place)) if entry]:
            case [Relay() as relay, Retirement(_, until_s)] if time.time() < until_s:
                found[relay] = until_s
    return found


class NetworkRelays:
    """The relays that the directory lists now.

    Attributes:
        network: the network's name.
        trust: has their TLS pins.
    """

    def __init__(self, live: LiveDirectory) -> None:
        self.network = live.network.name
        self.trust = RelayTrust()
        self._directory = live.directory
        self._live = live
        self._relays: list[Relay] = []
        self._named: dict[str, Relay] = {}
        self._contexts: dict[Relay, ssl.SSLContext | None] = {}
        live.listeners.append(self._update)
        self._update(())

    def _update(self, _: Sequence[Entry]) -> None:
        self._leaving = leaving_relays(self._directory)
        if (relays := list(self._directory.relays.values())) != self._relays:
            self._relays = relays
            self._contexts = {}
            self._named = {name: relay for relay in relays for name in names_of(relay)}
            self._named |= {relay.name: relay for relay in relays}
            self.trust.learn(relays)

    def named(self, name: str) -> Relay | None:
        """Return the relay that has or had a name."""
        return self._named.get(name)

    def sender(self, name: str) -> Relay | None:
        """Like `named`, but also find a retired relay while it may hand on its messages."""
        return self._named.get(name) or next(
            (one for one, until_s in self._leaving.items() if name in names_of(one) and time.time() < until_s), None
        )

    def may_be_behind(self, name: str) -> bool:
        """Return whether a relay may still have the directory of a replaced signing key."""
        return self._live.network.keys.generation > 0 and name in self._named and not self._live.is_retired()

    def is_at(self, address: str) -> bool:
        """Return whether `HOST:PORT` is the present address of a relay."""
        return any(address == "{}:{}".format(*_address(relay)) for relay in self._relays)

    def tls_of(self, relay: Relay) -> ssl.SSLContext | None:
        """Return the TLS context for a relay with a pin. It is kept, because connections are pooled by context."""
        if relay not in self._contexts:
            self._contexts[relay] = self.trust.tls_for(*_address(relay), secure=True) if relay.tls_pin else None
        return self._contexts[relay]


def _address(relay: Relay) -> tuple[str, int]:
    parts = urlsplit(relay.url)
    return parts.hostname or "", parts.port or (443 if parts.scheme == "wss" else 80)
