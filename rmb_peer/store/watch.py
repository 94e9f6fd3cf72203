"""Detects that a primary was replaced, and cuts every connection of this process to it.

A frozen primary sends no error, and a blocking command or a subscription cannot tell it from an idle one. So each
process has one watch for each primary, shared by all its clients and event loops. The watch runs in threads, which
also serve blocking clients, and ends soon after the last connection has closed.
"""

import asyncio
import contextlib
import logging
import math
import os
import socket
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from redis import ConnectionPool, exceptions
from redis.backoff import NoBackoff
from redis.retry import Retry

from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.address import SILENT_S
from rmb_peer.store.errors import StoreCause, store_cause
from rmb_peer.store.info import fields_of, info_of
from rmb_peer.store.named_authority import trust_named_authority
from rmb_peer.store.promotion import Pace, Replicas
from rmb_peer.store.sentinel_choice import CURRENT_S, Choice, Place, Report
from rmb_peer.store.url import Primary, public_url, tls_options

POLL_S = 1.0
"""Seconds between two requests to one Sentinel, or to a primary that has replicas."""


ALONE_POLL_S = 30.0
"""Seconds between checks whether a server without replicas has gained one. No connection is kept in between."""

LINGER_S = 15.0
"""Seconds for which a watch continues without connections. It exceeds the time that an attempt to connect takes."""

FAILURES_MAX = 3
"""Number of failed requests in a row at which a Sentinel is logged as unavailable."""

_RESOLVE_S_MAX = 3 * SILENT_S  # name lookups have no timeout of their own
_STEP_S = 0.005
_PROMOTED = (b"reconf_slaves", b"update_config")  # the states of a failover after the promotion
_REPLACED = "Redis has a new primary, reconnecting"
_FAILURES = (exceptions.RedisError, OSError, ValueError, TypeError, LookupError)  # also replies of the wrong shape
_LOG = get_logger("store")


class NoPrimaryNamed(exceptions.ConnectionError):
    """No Sentinel names a primary. Even during a failover they name one, so the URL is wrong or all are offline."""


@dataclass(frozen=True, slots=True)
class _Link:
    place: Place | None
    is_open: Callable[[], bool]
    cut: Callable[[], None]


class Watch(ABC):
    """The connections of this process to one primary."""

    def __init__(self, primary: Primary) -> None:
        self._primary = primary
        self._links: list[_Link] = []
        self._used_s = time.monotonic()

    async def resolve(self) -> Place | None:
        """Return the server for a new connection; `None` for the address in the URL.

        Raises:
            NoPrimaryNamed: see there.
        """
        for pause_s in self._pauses():
            await asyncio.sleep(pause_s)
        return self._place()

    def resolve_blocking(self) -> Place | None:
        """Do the same as `resolve`, without an event loop."""
        for pause_s in self._pauses():
            time.sleep(pause_s)
        return self._place()

    def add_transport(self, transport: asyncio.WriteTransport, place: Place | None) -> None:
        """Abort a transport of the running event loop when its server is replaced."""
        loop = asyncio.get_running_loop()

        def abort() -> None:
            if not transport.is_closing():
                transport.abort()

        def cut() -> None:
            with contextlib.suppress(RuntimeError):  # the loop has just closed
                loop.call_soon_threadsafe(abort)

        self._add(_Link(place, lambda: not (loop.is_closed() or transport.is_closing()), cut))

    def add_socket(self, connected: socket.socket, place: Place | None) -> None:
        """Shut down a blocking socket when its server is replaced."""

        def cut() -> None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connected, socket.SHUT_RDWR)  # below TLS, whose state another thread uses

        self._add(_Link(place, lambda: connected.fileno() >= 0, cut))

    @abstractmethod
    def start(self) -> None:
        """Start the threads."""

    def _pauses(self) -> Iterator[float]:
        return iter(())

    def _place(self) -> Place | None:
        return None

    def _add(self, link: _Link) -> None:
        with _LOCK:
            self._links.append(link)

    def _cut(self, keep: Place | None = None) -> None:
        """Cut all connections, except those to `keep`."""
        with _LOCK:
            links, self._links = self._links, []
            for link in links:
                if keep is not None and link.place == keep:
                    self._links.append(link)
                else:
                    link.cut()

    def _continues(self) -> bool:
        """Return whether the watch is still needed. Once it is not, `watch_of` starts a new one."""
        with _LOCK:
            if _WATCHES.get(self._primary) is not self:
                return False
            self._links = [link for link in self._links if link.is_open()]
            if self._links:
                self._used_s = time.monotonic()
            elif time.monotonic() - self._used_s > LINGER_S:
                del _WATCHES[self._primary]
                return False
            return True


class SentinelWatch(Watch):
    """Polls each Sentinel on a connection and in a thread of its own, so that none can delay the others."""

    def __init__(self, primary: Primary) -> None:
        super().__init__(primary)
        self._choice = Choice(len(primary.urls))
        self._wanted = [threading.Event() for _ in primary.urls]
        self._chosen: Place | None = None
        self._paces: dict[Place, Pace] = {}
        self._denied_s: dict[int, float] = {}

    def start(self) -> None:
        for index in range(len(self._wanted)):
            _run(partial(self._poll, index))

    def reports(self) -> dict[str, Report]:
        """Return each Sentinel's report by its `host:port`, waiting for those that have not sent their first."""
        give_up_s = time.monotonic() + _RESOLVE_S_MAX
        while None in self._choice.reports and time.monotonic() < give_up_s:
            time.sleep(_STEP_S)
        return self._reports()

    def faults(self) -> dict[str, tuple[str, str]]:
        """Return an untrusted text and advice for each Sentinel that cannot take part in a failover. Never waits."""
        reports = self._reports()
        epoch = max(report.epoch for report in reports.values())
        found = {server: _fault(server, report, self._choice.place, epoch) for server, report in reports.items()}
        return {server: fault for server, fault in found.items() if fault is not None}

    def replicas(self) -> Replicas:
        """Return the replicas of the current primary, as last reported."""
        with _LOCK:
            return self._choice.replicas()

    def unlisted(self) -> int:
        """Return how many Sentinels the URL omits."""
        with _LOCK:
            return self._choice.sentinels() - len(self._wanted)

    def pace(self, place: Place) -> Pace:
        """Return how many replicas keep up with a primary."""
        return self._paces.setdefault(place, Pace())

    def doubt(self, place: Place, since_s: float, missed_s: float) -> str | None:
        """Return `Choice.doubt`, and ask the Sentinels whose reports are too old.

        Raises:
            exceptions.ConnectionError: `place` is no longer the primary.
        """
        with _LOCK:
            if self._choice.place != place:
                raise exceptions.ConnectionError(f"the Sentinels no longer name {place_name(place)} as the primary")
            now_s = time.monotonic()
            if (doubt := self._choice.doubt(since_s, missed_s, now_s)) is not None:
                for wanted, report in zip(self._wanted, self._choice.reports, strict=True):
                    if report is None or report.at_s < now_s - CURRENT_S:
                        wanted.set()
            return doubt

    def _reports(self) -> dict[str, Report]:
        pairs = zip(self._primary.urls, self._choice.reports, strict=True)
        return {_server(url): report or Report(0.0, problem="no response") for url, report in pairs}

    def _pauses(self) -> Iterator[float]:
        since_s = now_s = time.monotonic()
        while not self._choice.is_settled(since_s, now_s) and now_s - since_s < _RESOLVE_S_MAX:
            if now_s == since_s:
                for wanted in self._wanted:
                    wanted.set()
            yield _STEP_S
            now_s = time.monotonic()

    def _place(self) -> Place:
        if (place := self._choice.place) is None:
            problems = "; ".join(f"{server}: {report.problem}" for server, report in self._reports().items())
            raise NoPrimaryNamed(f"no Sentinel names the primary {self._primary.name!r} ({problems})")
        self._chosen = self._chosen or place
        return place

    def _poll(self, index: int) -> None:
        url = self._primary.urls[index]
        failures = 0
        with _connection(url) as connection:
            while self._continues():
                self._wanted[index].clear()
                report = self._request(connection, index)
                self._note(index, report)
                if report.place is not None and failures >= FAILURES_MAX:
                    event(_LOG, logging.INFO, "a Sentinel is available again", sentinel=_server(url))
                failures = failures + 1 if report.place is None else 0
                if failures == FAILURES_MAX and self._chosen is not None:
                    event(
                        _LOG, logging.WARNING, "a Sentinel is unavailable", sentinel=_server(url), reason=report.problem
                    )
                while not (self._wanted[index].wait(POLL_S) or not self._continues() or self._links):
                    pass  # without connections there is nothing to cut

    def _request(self, connection: Any, index: int) -> Report:
        # During a failover only the second command names the promoted replica, and the first already has its epoch.
        at_s = time.monotonic()
        name = self._primary.name
        lists = self._primary.lists_replicas and at_s - self._denied_s.get(index, -math.inf) > ALONE_POLL_S
        words = ["MASTER", "GET-MASTER-ADDR-BY-NAME", *["REPLICAS"] * lists]
        try:
            connection.send_packed_command(connection.pack_commands([("SENTINEL", word, name) for word in words]))
            state = fields_of(connection.read_response())
            (host, port) = connection.read_response()
            try:
                listed = list(map(fields_of, connection.read_response())) if lists else None
            except exceptions.ResponseError:
                listed = None
                self._denied_s[index] = at_s
            return Report(
                at_s,
                (host.decode(), int(port)),
                int(state[b"config-epoch"]),
                is_promoting=b"failover_in_progress" in state[b"flags"] and state[b"failover-state"] not in _PROMOTED,
                sentinels=1 + int(state[b"num-other-sentinels"]),
                replicas=Replicas.of_sentinel(int(state[b"num-slaves"]), listed),
                is_down=b"s_down" in state[b"flags"],
            )
        except _FAILURES as error:
            connection.disconnect()
            return Report(time.monotonic(), problem=_problem(error))

    def _note(self, index: int, report: Report) -> None:
        with _LOCK:
            self._choice.note(index, report)
            former = self._chosen
            place = self._choice.place
            if former is None or place is None:
                return
            self._chosen = place
            self._cut(keep=place)
        if place != former:
            names = {"former": place_name(former), "primary": place_name(place)}
            event(_LOG, logging.WARNING, _REPLACED, redis=self._primary.label, **names)


class AddressWatch(Watch):
    """Follows a DNS name, virtual address or proxy that leads to the new primary while the old one is frozen.

    When the server stops responding, the watch connects again. If that reaches a primary with another `run_id`, the
    earlier connections lead to a server that was replaced.
    """

    _run_id = ""
    _was_silent = False

    def start(self) -> None:
        _run(self._poll)

    def _poll(self) -> None:
        due_s = 0.0
        with _connection(self._primary.urls[0]) as connection:
            time.sleep(POLL_S)  # a short-lived program needs no watch
            while self._continues():
                begin_s = time.monotonic()
                if begin_s >= due_s and self._links:
                    is_transient = False
                    try:
                        self._check(connection)
                    except _FAILURES as error:
                        connection.disconnect()
                        self._was_silent |= isinstance(error, exceptions.TimeoutError)
                        is_transient = _is_transient(error)
                    if not (self._run_id or is_transient):
                        due_s = begin_s + ALONE_POLL_S
                time.sleep(max(0.0, begin_s + POLL_S - time.monotonic()))

    def _check(self, connection: Any) -> None:
        info = _info(connection, "server")
        if info["run_id"] != self._run_id:
            info |= _info(connection, "replication")
            is_cluster = "cluster" in (info.get("redis_mode"), info.get("server_mode"))
            if info["role"] != "master" or is_cluster or not (self._run_id or int(info["connected_slaves"])):
                connection.disconnect()
                return
            if self._run_id and self._was_silent:
                self._cut()
                event(_LOG, logging.WARNING, _REPLACED, redis=self._primary.label)
        self._run_id = info["run_id"]
        self._was_silent = False


_LOCK = threading.RLock()
_WATCHES: dict[Primary, Watch] = {}
_REPLICATED: set[Primary] = set()


def watch_of(primary: Primary | None) -> Watch | None:
    """Return the running watch of a primary. A server on loopback has none, unless it is known to have replicas."""
    if primary is None or (primary.is_local and primary not in _REPLICATED):
        return None
    with _LOCK:
        watch = _WATCHES.get(primary)
        if watch is None:
            watch = _WATCHES[primary] = SentinelWatch(primary) if primary.name else AddressWatch(primary)
            watch.start()
        watch._used_s = time.monotonic()
        return watch


def sentinels_of(primary: Primary | None) -> SentinelWatch | None:
    """Return the watch that knows the replicas of a primary; `None` without Sentinels."""
    watch = watch_of(replace(primary, lists_replicas=True)) if primary is not None and primary.name else None
    return watch if isinstance(watch, SentinelWatch) else None


def note_replicas(primary: Primary | None) -> None:
    """Record that a server has replicas, so that later connections to it are watched, also through a local proxy."""
    if primary is not None:
        _REPLICATED.add(primary)


def check_role(hello: Any, place: Place) -> None:
    """Check the reply to HELLO of the server that the Sentinels named. ROLE is often denied; HELLO never is.

    Raises:
        exceptions.ConnectionError: the server is not a primary.
    """
    fields = fields_of(hello)
    if fields.get(b"role", fields.get("role")) not in (b"master", "master"):
        raise exceptions.ConnectionError(f"the Sentinels name {place_name(place)}, which is not a primary now")


def place_name(place: Place) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    host, port = place
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _fault(server: str, report: Report, place: Place | None, epoch: int) -> tuple[str, str] | None:
    if report.place is None:
        return f"{server}: {report.problem}", "repair it, or remove it from the URL"
    named = place_name(report.place)
    if report.place != place and report.epoch == epoch:
        advice = "make it monitor the primary that they name, and its Redis a replica"
        return f"{server} names {named}, unlike the other Sentinels", advice
    if report.place != place:
        return f"{server} names a former primary, {named}", "check that it can reach the other Sentinels"
    if report.is_down:
        advice = "give it Redis's password with `sentinel auth-pass`, and check its network"
        return f"{server} cannot reach the primary {named}, or cannot log in there", advice
    return None


def _run(poll: Callable[[], None]) -> None:
    threading.Thread(target=poll, name="rmb-redis-watch", daemon=True).start()


@contextlib.contextmanager
def _connection(url: str) -> Iterator[Any]:
    pool: Any = ConnectionPool.from_url(
        url,
        protocol=2,
        socket_timeout=SILENT_S,
        socket_connect_timeout=SILENT_S,
        retry=Retry(NoBackoff(), 0),
        **tls_options(url),
    )
    trust_named_authority(pool)
    connection = pool.make_connection()
    try:
        yield connection
    finally:
        connection.disconnect()


def _info(connection: Any, section: str) -> dict[str, str]:
    connection.send_command("INFO", section)
    return info_of(bytes(connection.read_response()))


def _is_transient(error: Exception) -> bool:
    """Return whether the next poll may succeed. A rejected login or command would only fill the server's ACL log."""
    is_lost = isinstance(error, exceptions.ConnectionError | exceptions.TimeoutError | OSError)
    return is_lost and not isinstance(error, exceptions.AuthenticationError)


def _server(url: str) -> str:
    return public_url(url).partition("://")[2]


def _problem(error: Exception) -> str:
    """Describe why a Sentinel named no primary."""
    text = str(error).rstrip(".")
    if isinstance(error, exceptions.AuthenticationError):
        return "its login is missing or wrong: set ?sentinel_password=, and sentinel_username= if it has users"
    if isinstance(error, exceptions.TimeoutError):
        return "no response"
    if store_cause(error) is StoreCause.UNKNOWN_PRIMARY:
        return "it monitors no primary of this name"
    if store_cause(error) is StoreCause.UNKNOWN_COMMAND or not isinstance(error, exceptions.RedisError | OSError):
        return "it is not a Sentinel"
    return text


def _forget_after_fork() -> None:
    """Start again in a child process, which has none of the threads."""
    global _LOCK  # a thread of the parent may hold it
    _LOCK = threading.RLock()
    _WATCHES.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_after_fork)
