"""The contract of a registry of twins, and its two errors."""

from collections.abc import AsyncIterator, Callable, Sequence
from typing import TYPE_CHECKING, Protocol

from rmb_peer.protocol.errors import OtherError
from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin

if TYPE_CHECKING:
    from rmb_peer.protocol.twin_record import SignedTwin
    from rmb_peer.registry.known_twins import KnownTwins  # with a client of Redis


class RegistryUnavailable(OtherError):
    """The registry did not answer, or not with anything usable. Trying again later may help."""


class TwinChanged(RegistryUnavailable):
    """What the registry says of a twin contradicts what was known. The text says what to do if it is right."""


class NotAdmitted(RegistryUnavailable):
    """The registry takes us for a stranger. A ticket may still come, or the operator may list us."""


class RegistryRefused(OtherError):
    """The registry answered no. Trying the same again will not help; the text says what would."""


class EntryToEdit(RegistryRefused):
    """People write this registry.

    Attributes:
        entry: what they have to put in.
    """

    def __init__(self, detail: str, entry: str) -> None:
        """`detail` says where."""
        super().__init__(detail)
        self.entry = entry


class Registry(Protocol):
    """Where twins are looked up and announced.

    Implementations are safe to call from many tasks at once, and a slow look-up of one twin does not delay another.
    """

    async def get(self, twin_id: int) -> Twin | None:
        """The twin with this id; `None` when there is none.

        Raises:
            RegistryUnavailable: no answer, or one that cannot be used.
        """
        ...

    async def get_by_account(self, account: bytes) -> Twin | None:
        """The twin of a 32-byte account id, or of a working key; `None` when there is none.

        Raises:
            RegistryUnavailable: no answer, or one that cannot be used.
        """
        ...

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        """Make the record of the signer's account say this, creating it when needed; an equal record is left alone.

        Args:
            signer: key of the twin.
            relays: names as `names.normalize_relay` writes them.
            public_key: 33 bytes, or `None` to receive plain payloads.

        Returns:
            the record as it now stands.

        Raises:
            RegistryUnavailable: no answer.
            RegistryRefused: the registry does not accept it; the text says what would help.
        """
        ...

    async def put_prekey(self, twin_id: int, prekey: bytes) -> Twin | None:
        """Show a signed prekey in a record; the record then, or `None` where records cannot hold one.

        Raises:
            RegistryUnavailable: no answer.
            RegistryRefused: the registry does not accept it.
        """
        return None

    async def put_keys(self, record: "SignedTwin") -> None:
        """Store a record with other working keys, or another root.

        Raises:
            RegistryUnavailable: no answer.
            RegistryRefused: the registry does not accept it, or its records cannot hold them.
        """
        raise RegistryRefused(
            "keys can change only in a registry that relays host, or in a file: with tfchain, relays let in nothing "
            "but the account"
        )

    def watch(self) -> AsyncIterator[Twin]:
        """Records that changed, as far as the backend hears of changes; never ends by itself."""
        ...

    async def listed(self, after: int, limit: int) -> list[int]:
        """Ids of twins above `after`, in their order; none where the registry cannot list them.

        Raises:
            RegistryUnavailable: no answer, or one that cannot be used.
        """
        return []

    def recall(self, twin: Twin) -> None:
        """Our own record from an earlier run. A registry that lost it may give us the same id again."""
        return

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        """Compare records with what is known from earlier runs, as far as others than the operator write them.

        Args:
            known: the store.
            names: of this registry there; by default its host.
        """
        return

    def on_return(self, call: Callable[[], None]) -> None:
        """Call this when the registry answers again or began anew, as far as `watch` notices: it may have lost data."""
        return

    async def close(self) -> None:
        """Release connections. Closing twice is harmless."""
        ...
