"""The comparison of a site's copy of the directory with a relay's. Each side gets the entries that it lacks."""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Collection, Sequence
from functools import partial
from typing import NamedTuple

from rmb_peer.protocol.directory.entry import ENTRY_BYTES_MAX, Entry
from rmb_peer.protocol.directory.facts import SITES
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.registry.copies import first_success
from rmb_peer.registry.errors import RegistryUnavailable
from rmb_peer.registry.http import Reply
from rmb_peer.registry.network.copy import DirectoryCopy
from rmb_peer.registry.network.key_changes import KeyChanges
from rmb_peer.registry.network.relays import Address, NetworkHosts
from rmb_peer.registry.network.void_review import VoidReview
from rmb_peer.registry.read_limits import failing_alone
from rmb_peer.registry.relay_hosted import unusable
from rmb_peer.runtime.logs import event, get_logger

PAGE = 500
"""Number of entries in one request or response."""

PAGE_BYTES_MAX = 100 * ENTRY_BYTES_MAX
"""Maximum size of a page of entries: 900 KiB. A relay ends a page at 512 KiB."""

PAGES_MAX = 4000
"""Maximum number of pages that are read of one channel, so that a relay cannot keep a site reading forever."""

INTRODUCE_S = 10.0
"""Minimum seconds between two attempts to give this site's own entries to a relay that does not know it."""

LOOKUPS_MAX = 40
"""Number of pinned twins and names above which their review reads all sites, instead of each one."""

_ENTRIES = "/network/entries"
_DIGESTS = "/network/digests"
_LOG = get_logger("registry")


class Compared(NamedTuple):
    """The result of a comparison: the copy has all that the relay had in `channels` before the change `next`."""

    address: Address
    feed: str
    next: int
    channels: list[str]


class Exchange:
    """Compares a `DirectoryCopy` with relays. Its methods raise `RegistryUnavailable` if that fails."""

    def __init__(self, hosts: NetworkHosts, copy: DirectoryCopy, keys: KeyChanges, pins: VoidReview) -> None:
        self._keys = keys
        self._pins = pins
        self._hosts = hosts
        self._copy = copy
        self._view = copy.view
        self._comparing: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._introducing: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._introduce_at_s: dict[str, float] = {}

    async def catch_up(self) -> Compared:
        """Compare with the first relay that responds, and with the next if that fails or takes long.

        If none responds, the stored channels count as loaded.
        """
        await self._copy.prepare()
        channels = self._view.channels
        signing = self._view.keys.signing
        stored = await self._copy.restore(channels)
        try:
            address, reply = await self._hosts.ask("GET", _DIGESTS, query={"channels": ",".join(channels)})
            others = [partial(self.compare_with, one) for one in self._hosts.addresses if one.url != address.url]
            compared = await first_success(partial(self._compare, address, reply, channels), *others, patient=True)
            if compared.address != address:
                self._hosts.avoid(address)
            return compared
        except RegistryUnavailable:
            self._copy.distrust_groups()
            raise
        finally:
            if signing == self._view.keys.signing:
                self._view.merge((), stored)

    async def compare_with(self, address: Address) -> Compared:
        """Compare with one relay."""
        channels = self._view.channels
        reply = await self._hosts.request_at(address, "GET", _DIGESTS, query={"channels": ",".join(channels)})
        return await self._compare(address, reply, channels)

    async def introduce(self, address: Address) -> bool:
        """Give this site's own entries to a relay that does not know it; return whether the relay may know it now."""
        if (lock := self._introducing[address.url]).locked():
            async with lock:
                return True
        if self._view.own_site is None or self._view.directory.is_excluded(self._view.own_site.twin_id):
            return False
        if time.monotonic() < self._introduce_at_s.get(address.url, 0.0):
            return False
        async with lock:
            self._introduce_at_s[address.url] = time.monotonic() + INTRODUCE_S
            return await self.post(address, self._view.own_entries()) > 0

    async def post(self, address: Address, entries: Sequence[Entry]) -> int:
        """Send entries that a relay lacks; return how many it has added. A failure is logged."""
        added = 0
        try:
            for start in range(0, len(entries), PAGE):
                body = {"entries": [entry.to_json() for entry in entries[start : start + PAGE]]}
                match reply := await self._hosts.request_at(address, "POST", _ENTRIES, body=body):
                    case Reply(200, {"added": int(count)}):
                        added += count
                    case _:
                        raise unusable(address.url, reply)
        except RegistryUnavailable as error:
            event(_LOG, logging.WARNING, "cannot give a relay the entries that it lacks", reason=error.detail)
        if added:
            event(_LOG, logging.WARNING, "gave a relay entries of the directory", relay=address.url, count=added)
        return added

    async def _compare(self, address: Address, reply: Reply, channels: list[str]) -> Compared:
        try:
            async with self._comparing[address.url]:
                with failing_alone(address.url):
                    compared = await self._compare_channels(address, reply, channels)
                    while (pending := self._view.pending) is not None:
                        compared = await self._read_again(address, pending)
        except RegistryUnavailable:
            self._hosts.avoid(address)
            raise
        await self._copy.confirm(compared.channels, compared.feed, compared.next, is_stale="stale" in reply.body)
        return compared

    async def _compare_channels(self, address: Address, reply: Reply, channels: list[str]) -> Compared:
        match reply:
            case Reply(200, {"feed": str(feed), "next": int(following), "digests": dict(digests)}):
                for channel in channels:
                    await self._compare_channel(address, feed, channel, digests.get(channel, 0))
            case _:
                await self._copy.add_attached(reply, address.url)
                if self._view.keys.recovery is not None:
                    self._keys.doubt(address.url)
                raise unusable(address.url, reply)
        if self._view.signed.primary is None:
            raise RegistryUnavailable(f"{address.url} has no directory of this site's network")
        return Compared(address, feed, following, channels)

    async def _read_again(self, address: Address, pending: Directory) -> Compared:
        """Complete the entries of a new signing key, and use them, unless another comparison or key has come first."""
        await self._keys.prove(address.url)
        channels = self._view.channels
        reply = await self._hosts.request_at(address, "GET", _DIGESTS, query={"channels": ",".join(channels)})
        compared = await self._compare_channels(address, reply, channels)
        review = await self._pins.review(pending, partial(self._sites, address))
        if self._view.pending is pending:
            await self._copy.finish(channels, review)
        return compared

    async def _sites(self, address: Address, twins: Collection[int], names: Collection[str]) -> list[Entry]:
        """Return the entries about these sites, and add this site's own to the copy."""
        paths = [*(f"sites/{twin_id}" for twin_id in twins), *(f"names/{name}" for name in names)]
        found = []
        if len(paths) > LOOKUPS_MAX:
            found = await self._read(address, SITES, 0)
            paths = []
        if self._view.twin_id is not None:
            paths.append(f"sites/{self._view.twin_id}")
        for path in paths:
            reply = await self._hosts.request_at(address, "GET", f"/network/{path}", answer_bytes_max=PAGE_BYTES_MAX)
            match reply:
                case Reply(200, _) | Reply(404, {"absent": True}):
                    found.extend(await self._copy.add_attached(reply, address.url))
                case _:
                    raise unusable(address.url, reply)
        return found

    async def _compare_channel(self, address: Address, feed: str, channel: str, digest: object) -> None:
        view = self._view
        position = self._copy.positions.get(channel)
        if view.signed.digest(channel) != digest and position is not None and position.feed == feed:
            await self._read(address, channel, position.next)
        if view.signed.digest(channel) != digest:
            held = list(view.signed.entries(channel))
            theirs = {entry.signature for entry in await self._read(address, channel, 0)}
            lacking = [one for one in held if one.signature not in theirs and view.signed.get(one.place) == one]
            await self.post(address, lacking)

    async def _read(self, address: Address, channel: str, after: int) -> list[Entry]:
        """Merge a channel's entries from a position on, and return them."""
        found: set[Entry] = set()
        for _ in range(PAGES_MAX):
            query = {"channel": channel, "after": str(after), "limit": str(PAGE)}
            reply = await self._hosts.request_at(address, "GET", _ENTRIES, query=query, answer_bytes_max=PAGE_BYTES_MAX)
            match reply:
                case Reply(200, {"entries": values, "next": int(following), "more": bool(more)}):
                    entries = await self._copy.verified(values, address.url)
                case _:
                    raise unusable(address.url, reply)
            await self._copy.add(entries)
            found.update(entries)
            if not more:
                return list(found)
            if following <= after:
                break
            after = following
        raise RegistryUnavailable(f"{address.url} sent a list of entries that does not end")
