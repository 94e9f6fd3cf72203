"""Data source of the relay's status page: metrics, readiness, invitations and the state of other relays."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from relay.federation.outbound.federation import Federation
from relay.federation.outbound.known_relays import RelayStatus
from relay.federation.outbound.outbox_records import OutboxFailed
from relay.http.status_view import ROWS_MAX, SERIES, can_retry, numbers_of, view_of
from relay.monitoring.readiness import ReadinessCheck
from relay.monitoring.totals import read_totals
from relay.signin.invitations import Invitations
from rmb_peer.monitoring.status_page.routes import Source, SourceUnavailable
from rmb_peer.monitoring.status_page.view import Table, View


class NetworkStatusSource(Protocol):
    """What a named network adds to the status page; see `network/monitor.py`."""

    def lists(self, outbox: str) -> bool:
        """Return whether the network's tables cover the relay of an outbox."""
        ...

    async def added_to(self, view: View) -> View:
        """Return the status page with the network's parts."""
        ...

    async def sites(self, wanted: Mapping[str, str]) -> Table:
        """Return the sites that match the page's filter."""
        ...


def relay_source(
    name: str,
    scrape: Callable[[], Awaitable[bytes]],
    readiness: ReadinessCheck,
    federation: Federation | None,
    invitations: Invitations | None,
    now_s: Callable[[], float],
    *,
    network: NetworkStatusSource | None = None,
) -> Source:
    """Return the data source for the relay's status page.

    Args:
        name: the relay's name.
        scrape: returns the metrics of this process, or of all processes.
        readiness: reports whether messages flow end to end.
        federation: reports the outboxes for other relays; `None` if disabled.
        invitations: lists the invited guests; `None` if no ticket is required.
        now_s: returns the Unix time in seconds.
        network: adds the relay's named network, if it is in one.
    """

    def remotes() -> Sequence[RelayStatus]:
        return () if federation is None else federation.relays.statuses()

    async def retry(relay: str) -> bool:
        if federation is None or not any(one.name == relay and can_retry(one) for one in remotes()):
            return False
        try:
            await federation.retry(relay)
        except OutboxFailed as error:
            raise SourceUnavailable(str(error)) from None
        return True

    async def numbers() -> Mapping[str, float]:
        return numbers_of(read_totals((await scrape()).decode()))

    async def view() -> View:
        ready = await readiness.ask()  # first, so that the metrics have its result
        totals = read_totals((await scrape()).decode())
        guests = None if invitations is None else await invitations.guests(ROWS_MAX)
        listed = None if network is None else network.lists
        shown = view_of(name, ready, totals, remotes(), guests, now_s(), listed=listed)
        return shown if network is None else await network.added_to(shown)

    return Source(view, numbers, SERIES, retry=retry, sites=None if network is None else network.sites)
