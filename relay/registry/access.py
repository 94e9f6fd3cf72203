"""Who may claim, write and read at the registry of a relay that is closed to strangers.

A member is any twin that may authenticate. Members show that as `rmb_peer/registry/credentials.py` says.
"""

from collections.abc import Callable, Collection

from aiohttp import hdrs, web

from relay.limits.client_address import Network, read_address, within
from relay.registry.store import RegistryStore
from relay.routing_rules import Refusal
from relay.signin.invitations import STORE_AWAY
from relay.signin.membership import Membership
from relay.signin.token import ticket_of
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.base import RegistryRefused, RegistryUnavailable
from rmb_peer.registry.credentials import proven_account

MEMBERS_ONLY = (
    "only members may read this registry: say who you are with --mnemonic-file or --relay-ticket-file; for other "
    "relays and programs ask its operator for --registry-read-from"
)


class Stranger(RegistryRefused):
    """The request does not show that it is a member's; the text says what is missing."""


def raise_if_refused(outcome: object) -> None:
    """Turn a `Refusal` into `Stranger`, or into `RegistryUnavailable` if the store is offline."""
    if isinstance(outcome, Refusal):
        raise (RegistryUnavailable if outcome is STORE_AWAY else Stranger)(outcome.text)


class RegistryAccess:
    """Decides on requests."""

    def __init__(
        self,
        membership: Membership,
        store: RegistryStore,
        names: Collection[str],
        readers: Collection[Network] | None,
        now_s: Callable[[], float],
    ) -> None:
        """Set up.

        Args:
            membership: admits twins.
            store: knows the ids of accounts.
            names: of this registry.
            readers: addresses that may read besides members; `None` when everybody may.
            now_s: Unix seconds.
        """
        self._membership = membership
        self._store = store
        self._names = names
        self._readers = readers
        self._now_s = now_s

    async def check_member(self, request: web.Request, twin: int | None) -> None:
        """Admit a twin that has proven who it is, or somebody without an id, with the ticket of this request.

        Raises:
            Stranger: it could not sign in.
            RegistryUnavailable: the store does not say.
        """
        raise_if_refused(await self._membership.admit(twin, ticket_of(request)))

    def account_of(self, request: web.Request) -> bytes | None:
        """The account that a request proves; `None` if it carries no proof.

        Raises:
            Stranger: the proof is invalid.
        """
        try:
            return proven_account(request.headers.get(hdrs.AUTHORIZATION, ""), self._names, self._now_s())
        except (BadRequest, InvalidSignature) as error:
            raise Stranger(str(error)) from None

    async def check_reader(self, request: web.Request, about: bytes | None = None) -> None:
        """Let a request read. Everybody may ask `about` their own account, which is how registering begins.

        Raises:
            Stranger, RegistryUnavailable: as for `check_member`.
        """
        if self._readers is None or within(read_address(request.remote or ""), self._readers):
            return
        account = self.account_of(request)
        if account is None:
            if ticket_of(request) is None:
                raise Stranger(MEMBERS_ONLY)
            await self.check_member(request, None)
        elif account != about:
            await self.check_member(request, await self._store.id_of_signer(account))
