"""A mixin for redis-py's blocking connections that finds out why a server has closed a new connection.

Such a server sends an error first, but redis-py loses it if one of the handshake's writes fails. A second connection
that writes only once always gets to read it.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from redis import exceptions
from redis.connection import AbstractConnection as BlockingConnection

from rmb_peer.store.errors import StoreCause, is_refusal, store_cause


class BlockingRefusal(BlockingConnection):
    """A connection whose handshake raises the error with which the server has rejected it."""

    def on_connect_check_health(self, check_health: bool = True) -> None:
        """Do the handshake. If the server rejects the connection, raise its error."""
        try:
            super().on_connect_check_health(check_health)
        except exceptions.ConnectionError as error:
            if store_cause(error) is StoreCause.CUT:
                with _only_refusals():
                    self._ask_again()
            raise

    def _ask_again(self) -> None:
        self.disconnect()  # type: ignore[no-untyped-call]
        try:
            self._sock = self._connect()  # type: ignore[no-untyped-call]
            self._parser.on_connect(self)
            self.send_command("PING", check_health=False)  # type: ignore[no-untyped-call]
            self.read_response()
        finally:
            self.disconnect()  # type: ignore[no-untyped-call]


@contextmanager
def _only_refusals() -> Iterator[None]:
    try:
        yield
    except (exceptions.RedisError, OSError) as error:
        if is_refusal(str(error)):
            raise exceptions.ConnectionError(str(error)) from None
