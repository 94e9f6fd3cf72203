"""Compares the gateway's record on tfchain with its connections and its key, for as long as it runs.

Any client with the same mnemonic can rewrite the record. The gateway only reports that: if it wrote the record back,
two clients could spend the account's funds on overwriting each other.
"""

import asyncio
import logging
from collections.abc import Iterator

from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.identity.own_record import OwnRecord
from rmb_peer.gateway.identity.relay_aliases import RelayAliases
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.base import Registry
from rmb_peer.registry.tfchain.errors import ChainUnavailable
from rmb_peer.registry.tfchain.records import without_port
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.runtime.problems import Problem, Severity
from rmb_peer.transport.relay_pool import RelayPool

CHECK_S = 60.0
METERED_CHECK_S = 3600.0
"""Seconds between reads of the record: normally, and on a metered link."""

_REWRITE = (
    "give all programs with this mnemonic the same relays, then restart the gateway with --overwrite-relays and "
    "without --no-update"
)
_LOG = get_logger("gateway")


class RecordCheck:
    """Reports how the record differs from what the gateway uses, and stops dialling relays that have left it."""

    def __init__(
        self, config: GatewayConfig, registry: Registry, record: OwnRecord, pool: RelayPool, key: bytes | None
    ) -> None:
        """Create the check. `key` is the gateway's encryption key; `None` if it started without having published it."""
        self._config = config
        self._registry = registry
        self._record = record
        self._pool = pool
        self._key = key
        self._unusable: str | None = None
        self._aliases = RelayAliases()
        self._first = record.latest

    def problems(self) -> Iterator[Problem]:
        """Yield the differences, as of the last read."""
        if self._unusable is not None:
            cause = f"Our record on tfchain cannot be used: {self._unusable}"
            remedy = "check it with `rmb-peer twin show`; a transferred twin needs the new owner's mnemonic"
            yield Problem("own_record_wrong", Severity.ERROR, cause, remedy)
        elif (twin := self._record.latest) is not None:
            yield from self._differences(twin)

    async def run(self) -> None:
        """Read the record regularly, and log each new problem, until cancelled."""
        logged: list[Problem] = []
        while True:
            if (twin := self._record.latest) is not None:
                self._first = self._first or twin
                await self._aliases.learn(link for link in self._pool.status() if _name(link.url) not in _listed(twin))
            problems = list(self.problems())
            for problem in problems:
                if problem not in logged:
                    event(_LOG, logging.WARNING, "our record differs", reason=problem.cause, advice=problem.remedy)
            logged = problems
            await asyncio.sleep(METERED_CHECK_S if self._config.metered else CHECK_S)
            if self._record.latest is not None:
                await self._read(self._record.latest.account)

    async def _read(self, account: bytes) -> None:
        try:
            twin = await self._registry.get_by_account(account)
        except ChainUnavailable:
            return  # an outage says nothing about the record
        except OtherError as error:
            self._unusable = error.detail
            return
        self._unusable = "this account no longer has a twin" if twin is None else None
        if twin is None:
            return
        self._record.latest = twin
        for link in self._pool.status():
            # A connected relay stays, because peers with the former record still send to it.
            if not (link.connected or link.url in self._config.relay or _name(link.url) in _listed(twin)):
                event(_LOG, logging.INFO, "leaving a relay that our record no longer lists", relay=link.url)
                await self._pool.remove(link.url)

    def _names(self, url: str) -> set[str]:
        return {_name(url), *self._aliases.names.get(url, ())}

    def _differences(self, twin: Twin) -> Iterator[Problem]:
        listed = _listed(twin)
        unlisted = [url for url in self._config.relay if not self._names(url) & listed]
        unused = listed.difference(*(self._names(link.url) for link in self._pool.status()))
        is_as_started = self._config.no_update and twin.relays == (self._first or twin).relays
        if not listed:
            yield Problem("own_record_wrong", Severity.ERROR, "Our record on tfchain lists no relay", _REWRITE)
        elif unused and is_as_started and not all(map(self._aliases.names.get, unlisted)):
            cause = f"Our record on tfchain sends peers to {', '.join(sorted(unused))}, which may not be our relay"
            yield Problem("own_record_incomplete", Severity.WARNING, cause, "give --relay the name in the record")
        elif unused:
            cause = f"Our record on tfchain sends peers to {', '.join(sorted(unused))}, which this gateway does not use"
            yield Problem("own_record_wrong", Severity.ERROR, cause, _REWRITE)
        elif missing := set(map(_name, unlisted)):
            cause = f"Our record on tfchain does not list {', '.join(sorted(missing))}"
            yield Problem("own_record_incomplete", Severity.WARNING, cause, _REWRITE)
        if twin.public_key != self._key:
            cause = "Our record on tfchain and this gateway disagree on the encryption key"
            yield Problem("own_record_wrong", Severity.ERROR, cause, "restart the gateway without --no-update")


def _name(url: str) -> str:
    return without_port(relay_of_url(url))


def _listed(twin: Twin) -> set[str]:
    return set(map(without_port, twin.relays))
