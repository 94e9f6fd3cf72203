"""The relay check of a bridge that runs with `--standby`."""

from rmb_peer.bridges.configuration.settings import BridgeSettings
from rmb_peer.endpoint.relay_plan import RelayPolicy
from rmb_peer.endpoint.stored_relays import relay_finder
from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.identity import Identity
from rmb_peer.registry.credentials import Credentials
from rmb_peer.registry.opening import open_registry
from rmb_peer.runtime.network.relay_trust import RelayTrust
from rmb_peer.transport.relay_check import RelayCheck, Unreachable
from rmb_peer.transport.tickets import Tickets


class BridgeRelayCheck(RelayCheck):
    """A relay check with a bridge's tickets, pins and registry. It writes nothing."""

    def __init__(self, settings: BridgeSettings, identity: Identity) -> None:
        """Prepare the check.

        Raises:
            BadRequest: the ticket file or the CA file cannot be used.
        """
        ticket_of = Tickets(settings.relay_ticket_file, settings.relays).of

        async def find_twin() -> int | None:
            credentials = Credentials(identity.signer, settings.relays, ticket_of)
            registry = open_registry(settings.registry or "relay:", relays=self.urls, credentials=credentials)
            try:
                twin = await registry.get_by_account(identity.account)
            finally:
                await registry.close()
            if twin is None and not settings.register:
                raise OtherError("its registry has no twin with this key")
            return None if twin is None else twin.id

        policy = RelayPolicy(settings.relays, configured_only=settings.configured_relays_only)
        find_relays = relay_finder(settings.registry, settings.redis or settings.data, policy)
        super().__init__(settings.relays, identity, ticket_of, find_twin, find_relays=find_relays)
        self._trust = RelayTrust(settings.relay_pin, settings.ca_file)

    async def run(self) -> Unreachable | None:
        """Return why no relay can be used, or `None` if one can."""
        with self._trust.applied():
            return await super().run()
