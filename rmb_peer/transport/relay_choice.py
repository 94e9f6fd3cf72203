"""Which relays of a named network a site connects to, and which its twin record lists. No I/O."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from hashlib import sha256
from math import inf

from rmb_peer.protocol.directory.facts import Relay, fact_of
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.names import RELAYS_MAX, relay_of_url


class NetworkRelays:
    """A snapshot of a directory's relays, which finds each by its present name and by its aliases.

    Attributes:
        current: the relays that have not been retired.
    """

    def __init__(self, directory: Directory) -> None:
        self.current = [directory.relays[key] for key in sorted(directory.relays)]
        self._by_name = {alias: relay for relay in self.current for alias in relay.aliases}
        self._by_name |= {relay.name: relay for relay in self.current}
        self._retired: set[str] = set()
        for entry in directory.entries(COMMON) if directory.retired else ():
            if entry.place.key.startswith("relay/") and isinstance(relay := fact_of(entry), Relay):
                self._retired |= {relay.name, *relay.aliases} - self._by_name.keys()

    def find(self, name: str) -> Relay | None:
        """Return the current relay that has or had a name."""
        return self._by_name.get(name)

    def is_retired(self, name: str) -> bool:
        """Return whether a name is that of a retired relay, and of no current one."""
        return name in self._retired

    def present_name(self, name: str) -> str:
        """Return the name that a relay has now; a name that the directory lacks stays as it is."""
        return name if (relay := self.find(name)) is None else relay.name

    def names_of(self, relay: Relay) -> set[str]:
        """Return the names that stand for a relay."""
        return {name for name, owner in self._by_name.items() if owner == relay}

    def names_of_others(self, relay: Relay) -> set[str]:
        """Return the names that stand for the other current relays."""
        return self._by_name.keys() - self.names_of(relay)

    def present_urls(self, urls: Iterable[str]) -> list[str]:
        """Return each relay of `urls` once, at its present address, without the retired ones."""
        present: dict[str, str] = {}
        for url in urls:
            if self.is_retired(name := relay_of_url(url)):
                continue
            relay = self.find(name)
            if relay is None or (relay.name == name and url.lower().startswith("wss:")):  # an address keeps its TLS
                present.setdefault(name, url)
            else:
                present.setdefault(relay.name, relay.url)
        return list(present.values())

    def ranked(self, twin_id: int, without: Iterable[str]) -> list[str]:
        """Return the URLs of the relays that are not among the URLs `without`, in a twin's order of preference.

        The order is that of a rendezvous hash: twins spread evenly, and one relay's arrival reorders no others.
        """
        taken = set(map(relay_of_url, without))
        relays = sorted(self.current, key=lambda relay: sha256(relay.key + twin_id.to_bytes(8)).digest())
        return list(dict.fromkeys(relay.url for relay in relays if relay.name not in taken))


def choose_relays(relays: NetworkRelays, configured: Sequence[str], twin_id: int, count: int) -> list[str]:
    """Return the URLs that a site uses: the configured ones, and then others of the directory up to `count`.

    Nothing is added to a relay that the directory lacks. It may be another address of one that the directory has, and
    two connections to one relay end each other.
    """
    chosen = relays.present_urls(configured)
    if all(relays.find(relay_of_url(url)) for url in chosen):
        chosen += relays.ranked(twin_id, chosen)[: max(0, min(count, RELAYS_MAX) - len(chosen))]
    return chosen


def choose_spare(
    relays: NetworkRelays, in_use: Collection[str], twin_id: int, failed_at_s: Mapping[str, float]
) -> str | None:
    """Return the relay to try if all URLs `in_use` are unreachable: the one that has not failed for the longest time.

    `failed_at_s` says when each unreachable URL was found to be so.
    """
    if not all(url in failed_at_s for url in in_use):
        return None
    return min(relays.ranked(twin_id, in_use), key=lambda url: failed_at_s.get(url, -inf), default=None)


def listed_urls(relays: NetworkRelays, listed: Collection[str], configured: Sequence[str]) -> list[str]:
    """Return the URLs of the relays that a twin record lists, at their present addresses.

    A name that the directory lacks gets the scheme of the first configured URL. It is left out if the record lists no
    configured relay, because it may then be another address of one.
    """
    own = {relays.present_name(relay_of_url(url)) for url in configured}
    is_ours = not own.isdisjoint(map(relays.present_name, listed))
    scheme = configured[0].partition(":")[0]
    urls = []
    for name in sorted(listed):
        if (relay := relays.find(name)) is not None:
            urls.append(relay.url)
        elif is_ours:
            urls.append(f"{scheme}://{name}")
    return relays.present_urls(urls)


def names_to_list(
    relays: NetworkRelays, listed: Collection[str], wanted: Sequence[str], connected: Collection[str]
) -> frozenset[str]:
    """Return the names that a twin record should list, if it lists `listed` now.

    A `wanted` URL is added, or replaces its relay's former name, once it is `connected`. Other relays stay listed until
    all wanted ones are, and one of those is connected; retired ones do not. The last name is never removed.
    """
    old = {relays.present_name(name): name for name in sorted(listed) if not relays.is_retired(name)}
    names = []
    is_complete = any(url in connected for url in wanted)
    for url in wanted:
        name = relay_of_url(url)
        former = old.pop(name, None)
        if url in connected or name in listed:
            names.append(name)
        elif former is not None:
            names.append(former)
        else:
            is_complete = False
    if not is_complete:
        names += old.values()
    if len(names) > RELAYS_MAX:
        names.sort(key=set(map(relay_of_url, connected)).__contains__, reverse=True)
    return frozenset(names[:RELAYS_MAX] or listed)
