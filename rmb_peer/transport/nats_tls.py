"""The nats-py client with mandatory TLS for `tls://` URLs, shared by bridges and remaphore."""

from typing import Any

import nats.errors
from nats.aio.client import Client


class TlsEnforcingClient(Client):
    """A NATS client that never logs in to a `tls://` server without TLS.

    nats-py 2.16 logs in unencrypted unless the server requires TLS.
    """

    async def _process_info(self, info: dict[str, Any], initial_connection: bool = False) -> None:
        await super()._process_info(info, initial_connection)
        assert self._current_server is not None
        if initial_connection and self._current_server.uri.scheme == "tls":
            if not (info.get("tls_required") or info.get("tls_available")):
                raise nats.errors.SecureConnWantedError
            info["tls_required"] = True
