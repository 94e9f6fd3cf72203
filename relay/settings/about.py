"""What a relay is called by those who come from outside, as far as its settings tell."""

from relay.settings.config import REGISTRY_HOSTED, REGISTRY_NONE, REGISTRY_PX, RelayConfig
from relay.signin.invitations import About
from rmb_peer.protocol.names import normalize_relay


def about_relay(config: RelayConfig, port: int, public_key: bytes) -> About:
    """What `rmb-relay invite` tells guests. Pure.

    A relay without a certificate has a web server in front that adds TLS, unless its name has the very port on which it
    listens.

    Args:
        config: the settings.
        port: where it listens.
        public_key: of the relay.
    """
    name = normalize_relay(config.domains[0]) if config.domains else f"localhost:{port}"
    plain = config.limits.tls_certificate is None and name.endswith(f":{port}")
    registry = config.substrate or (
        (config.registry,) if config.registry not in (REGISTRY_HOSTED, REGISTRY_NONE) else ()
    )
    return About(
        url=f"{'ws' if plain else 'wss'}://{name}",
        key=public_key.hex(),
        registry=tuple(url for url in registry if not url.startswith(("file:", REGISTRY_PX))),
        admission=config.limits.admission,
        at_home=not config.domains,
    )
