"""Blocking redis-py connections that go to the current primary and are cut when it is replaced; see `watch`."""

from functools import cache
from typing import Any

from redis import Connection

from rmb_peer.store.sentinel_choice import Place
from rmb_peer.store.url import Primary
from rmb_peer.store.watch import check_role, watch_of


class _Watched(Connection):
    primary: Primary
    _place: Place | None = None

    def _connect(self) -> Any:
        watch = watch_of(self.primary)
        if watch is not None and (place := watch.resolve_blocking()) is not None:
            self.host, self.port = self._place = place
        connected = super()._connect()  # type: ignore[no-untyped-call]
        if watch is not None:
            watch.add_socket(connected, self._place)
        return connected

    def on_connect_check_health(self, check_health: bool = True) -> None:
        super().on_connect_check_health(check_health)
        if self._place is not None:
            self.send_command("HELLO", check_health=False)  # type: ignore[no-untyped-call]
            check_role(self.read_response(), self._place)


@cache
def watched(kind: type, primary: Primary) -> type:
    """Return a subclass of a redis-py TCP or TLS connection class that follows `primary`."""
    return type(kind.__name__, (_Watched, kind), {"primary": primary})
