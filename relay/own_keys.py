"""The relay's signing key, its own TLS key, and the description of itself that invitations carry."""

import logging
from collections.abc import Callable
from dataclasses import dataclass

from relay.entrance.certificates import CertificateBad, Certificates, pin_of_file
from relay.entrance.own_certificate import open_own_certificate
from relay.federation.identity import RelayIdentity
from relay.federation.inbound.factory import open_identity
from relay.settings.about import about_relay
from relay.settings.config import RelayConfig
from relay.signin.invitations import Invitations, RelayDescription
from relay.start_failed import StartFailed
from relay.store.client import STORE_ERRORS, Store
from rmb_peer.runtime.logs import event, get_logger
from rmb_peer.store.errors import reason_of

_LOG = get_logger("relay")


@dataclass(frozen=True, slots=True)
class OwnKeys:
    """What identifies this relay. `certificates` is set with `--tls own`, and `about` then has their pin."""

    identity: RelayIdentity
    certificates: Certificates | None
    about: RelayDescription

    async def store_description(self, invitations: Invitations) -> None:
        """Store what `rmb-relay invite` needs to know about this relay. A failure is only logged."""
        try:
            await invitations.tell(self.about)
        except STORE_ERRORS as error:
            text = "cannot store this relay's details for `rmb-relay invite`"
            event(_LOG, logging.WARNING, text, reason=reason_of(error))


async def open_own_keys(
    config: RelayConfig,
    store: Store,
    domains: frozenset[str],
    port: int,
    run: Callable[..., None],
    now_s: Callable[[], float],
) -> OwnKeys:
    """Load or create the relay's keys, and pass the coroutine that renews its own certificate to `run`.

    Raises:
        StartFailed: the TLS key or certificate is unusable.
        IdentityFailed: the signing key cannot be loaded.
    """
    tls_pin = certificates = None
    if config.limits.tls_own:
        try:
            own = await open_own_certificate(config.data_folder, store, domains, now_s)
            tls_pin, certificates = pin_of_file(own.file), Certificates(own.file, own.key_file)
        except CertificateBad as error:
            raise StartFailed(f"--tls own: {error}") from None
        run(own.run())
    identity = await open_identity(config.inbound.key_file, store)
    return OwnKeys(identity, certificates, about_relay(config, port, identity.public_key, tls_pin))
