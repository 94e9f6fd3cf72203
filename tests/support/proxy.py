"""A TCP proxy in front of a Valkey, which refuses connections or loses replies when a test says so."""

from tests.support.tcp_proxy import HOST, TcpProxy


class Proxy(TcpProxy):
    """Forwards bytes, unless a test sets `down` or `lose_replies`.

    Attributes:
        lose_replies: how many of the server's next replies are discarded; the connection is cut instead.
        losses: how often that happened.
    """

    lose_replies = losses = 0

    @property
    def url(self) -> str:
        return f"redis://{HOST}:{self.port}"

    async def to_client(self, data, connection):
        if data and self.lose_replies:
            self.lose_replies -= 1
            self.losses += 1
            raise ConnectionError
        return data

    def cut(self) -> None:
        """Break all connections; new ones fail, too, until `down` is reset."""
        self.down = True
        super().cut()


def proxy(valkey_url: str) -> Proxy:
    """A proxy in front of a Valkey that listens on a Unix socket. Use it with `async with`."""
    return Proxy(valkey_url.removeprefix("unix://"))
