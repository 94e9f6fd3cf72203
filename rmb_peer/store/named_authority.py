"""Makes redis-py accept the certificates of a CA that the user has named; see `runtime/network/authorities.py`.

Version 7 and later have an option for this, and may share a TLS context with the application's own clients, so their
contexts must not be changed. Versions 5 and 6 get connection classes instead.
"""

import inspect
import socket
import ssl
from typing import Any

import redis
import redis.asyncio

from rmb_peer.runtime.network.authorities import is_named_in_environment, without_strict_checks

_EXCLUDED = "ssl_exclude_verify_flags"
_HAS_OPTION = _EXCLUDED in inspect.signature(redis.SSLConnection.__init__).parameters
_AUTHORITIES = ("ssl_ca_certs", "ssl_ca_path", "ssl_ca_data")


def trust_named_authority(pool: Any) -> None:
    """Adapt a new connection pool, asyncio or blocking, if it uses TLS and its URL or the environment names a CA."""
    options = pool.connection_kwargs
    if pool.connection_class not in _WITHOUT_OPTION:
        return
    if not (any(map(options.get, _AUTHORITIES)) or is_named_in_environment()):
        return
    if not _HAS_OPTION:
        pool.connection_class = _WITHOUT_OPTION[pool.connection_class]
    elif ssl.VERIFY_X509_STRICT not in (options.get("ssl_include_verify_flags") or ()):
        options[_EXCLUDED] = [*(options.get(_EXCLUDED) or ()), ssl.VERIFY_X509_STRICT]


class _AsyncConnection(redis.asyncio.SSLConnection):
    """An asyncio connection of redis-py 5 or 6 to a server with a named CA."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        without_strict_checks(self.ssl_context.get())


class BlockingConnection(redis.SSLConnection):
    """A blocking connection of redis-py 5 or 6 to a server with a named CA.

    These versions create their context and use it in one method, so this class must apply their options itself.
    """

    def _wrap_socket_with_ssl(self, sock: socket.socket) -> Any:
        if self.ssl_validate_ocsp or self.ssl_validate_ocsp_stapled:  # only that method can check these
            return super()._wrap_socket_with_ssl(sock)  # type: ignore[no-untyped-call]
        context = without_strict_checks(ssl.create_default_context())
        context.check_hostname = self.check_hostname
        context.verify_mode = self.cert_reqs
        if self.certfile or self.keyfile:
            context.load_cert_chain(self.certfile, self.keyfile, self.certificate_password)
        authorities = self.ca_certs, self.ca_path, self.ca_data
        if authorities != (None, None, None):
            context.load_verify_locations(*authorities)
        if self.ssl_min_version is not None:
            context.minimum_version = self.ssl_min_version
        if self.ssl_ciphers:
            context.set_ciphers(self.ssl_ciphers)
        return context.wrap_socket(sock, server_hostname=self.host)


_WITHOUT_OPTION = {redis.SSLConnection: BlockingConnection, redis.asyncio.SSLConnection: _AsyncConnection}
