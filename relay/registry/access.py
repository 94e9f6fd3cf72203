"""Access control for id claims, writes and reads at the registry of a relay that admits only certain twins.

A member is any twin that may authenticate. `rmb_peer/registry/credentials.py` defines how a request proves membership.
"""

from collections.abc import Callable, Collection, Sequence

from aiohttp import hdrs, web

from relay.limits.client_address import Network, read_address, within
from relay.registry.store import RegistryStore
from relay.routing_rules import Refusal
from relay.signin.invitations import STORE_AWAY
from relay.signin.membership import AdmissionControl
from relay.signin.token import ticket_of
from rmb_peer.protocol.directory.entry import Entry
from rmb_peer.protocol.errors import BadRequest, InvalidSignature
from rmb_peer.registry.credentials import proven_account
from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable

MEMBERS_ONLY = (
    "only members may read this registry: say who you are with --mnemonic-file or --relay-ticket-file; for other "
    "relays and programs ask its operator for --registry-read-from"
)


class NotAMember(RegistryRefused):
    """Error for a registry request from a client that has not proved its admission to the relay.

    The message says what is missing. `entries` are those with which a retired relay refers to its successors.
    """

    entries: Sequence[Entry] = ()


def raise_if_refused(outcome: object) -> None:
    """Raise an error if `outcome`, the result of checking whether the relay admits a client, is a `Refusal`.

    The error is `RegistryUnavailable` if the check failed because Redis is down, otherwise `NotAMember`.
    """
    if isinstance(outcome, Refusal):
        raise (RegistryUnavailable if outcome is STORE_AWAY else NotAMember)(outcome.text)


class RegistryAccess:
    """Checks of whether a client may register, write or read in the twin registry that this relay hosts."""

    def __init__(
        self,
        membership: AdmissionControl,
        store: RegistryStore,
        names: Collection[str],
        readers: Collection[Network] | None,
        now_s: Callable[[], float],
        *,
        is_relay: Callable[[bytes], bool] = lambda key: False,
        referral: Callable[[], Sequence[Entry]] = tuple,
    ) -> None:
        """Set up the access checks for requests to the registry that this relay hosts.

        Args:
            membership: decides which twins are admitted.
            store: maps accounts to twin ids.
            names: the host names under which clients address this registry.
            readers: the IP networks from which clients may read without being admitted; `None` allows all.
            now_s: returns the Unix time in seconds.
            is_relay: returns whether a key is that of a relay of the same network, which may read.
            referral: returns `NotAMember.entries`.
        """
        self._referral = referral
        self.is_relay = is_relay
        self._membership = membership
        self._store = store
        self._names = names
        self._readers = readers
        self._now_s = now_s

    async def check_member(self, request: web.Request, twin: int | None, account: bytes | None = None) -> None:
        """Check that the relay's admission rule allows a twin, given the ticket in the request, if any.

        `twin` is an authenticated twin id, or `None` for a client that has no id yet. `account` is the
        proven account of a client that registers.

        Raises:
            NotAMember: the client is not admitted.
            RegistryUnavailable: Redis is unavailable.
        """
        try:
            raise_if_refused(await self._membership.admit(twin, ticket_of(request), account))
        except NotAMember as error:
            error.entries = self._referral()
            raise

    def account_of(self, request: web.Request) -> bytes | None:
        """Return the account (public key) that signed the request's `Authorization` header; `None` if unsigned.

        Raises:
            NotAMember: the header's signature is invalid.
        """
        try:
            return proven_account(request.headers.get(hdrs.AUTHORIZATION, ""), self._names, self._now_s())
        except (BadRequest, InvalidSignature) as error:
            raise NotAMember(str(error)) from None

    async def is_public(self) -> bool:
        """Return whether anyone may read the registry."""
        return self._readers is None

    async def check_reader(self, request: web.Request, about: bytes | None = None) -> None:
        """Check that a request may read the registry: it must come from an allowed network or an admitted client.

        `about` is the account being queried, if any. Any client may query its own, which is the first step of
        registering.

        Raises:
            NotAMember: the client may not read.
            TwinDeleted: the client has signed with a deleted twin's key.
            RegistryUnavailable: Redis is unavailable.
        """
        if self._readers is None or within(read_address(request.remote or ""), self._readers):
            return
        account = self.account_of(request)
        if account is None:
            if ticket_of(request) is None:
                raise NotAMember(MEMBERS_ONLY)
            await self._check_stranger(request)
        elif account != about and not self.is_relay(account):
            if (twin := await self._store.id_of_signer(account)) is None:
                await self._store.exclusions.check(account)
            await (self._check_stranger(request) if twin is None else self.check_member(request, twin))

    async def _check_stranger(self, request: web.Request) -> None:
        if "name" in request.match_info:
            raise_if_refused(await self._membership.admit_newcomer(ticket_of(request)))
        else:
            await self.check_member(request, None)
