"""Derives from a relay's settings what invitations say about it: its URL, public key, registry and admission mode."""

from relay.settings.config import REGISTRY_HOSTED, REGISTRY_NONE, REGISTRY_PX, RelayConfig
from relay.signin.invitations import RelayDescription
from rmb_peer.protocol.names import normalize_relay


def about_relay(config: RelayConfig, port: int, public_key: bytes, tls_pin: str | None = None) -> RelayDescription:
    """Return the relay's URL, key, registry and admission mode, which `rmb-relay invite` puts into invitations.

    A relay without a certificate is assumed to be behind a TLS-terminating proxy, unless its name includes the port on
    which it listens.

    Args:
        config: the relay's settings.
        port: the listening port.
        public_key: the relay's public key.
        tls_pin: the pin of its TLS key, if its certificate is self-signed.
    """
    name = normalize_relay(config.domains[0]) if config.domains else f"localhost:{port}"
    plain = config.limits.tls_certificate is None and tls_pin is None and name.endswith(f":{port}")
    registry = config.substrate or (
        (config.registry,) if config.registry not in (REGISTRY_HOSTED, REGISTRY_NONE) else ()
    )
    return RelayDescription(
        url=f"{'ws' if plain else 'wss'}://{name}",
        key=public_key.hex(),
        registry=tuple(url for url in registry if not url.startswith(("file:", REGISTRY_PX))),
        admission=config.limits.admission,
        at_home=not config.domains,
        tls_pin=tls_pin,
        registry_pin=config.registry_pin,
    )
