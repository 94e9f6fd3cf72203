"""The `Registry` interface. It also re-exports the errors of `errors`."""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Protocol

from rmb_peer.protocol.signatures import Signer
from rmb_peer.protocol.twin import Twin
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.problems import Problem

if TYPE_CHECKING:
    from rmb_peer.protocol.twin_record import SignedTwin
    from rmb_peer.registry.exclusions import Exclusion, Exclusions
    from rmb_peer.registry.known_twins import KnownTwins  # imports redis
    from rmb_peer.registry.name_pins import NamePins
    from rmb_peer.registry.network_view import NetworkView


class Registry(Protocol):
    """The interface for looking up and publishing twin records.

    Implementations support concurrent calls, and a slow lookup of one twin does not delay another.
    """

    async def get(self, twin_id: int) -> Twin | None:
        """Return the twin with this id, or `None` if there is none.

        Raises:
            RegistryUnavailable: no usable response.
        """
        ...

    async def get_by_account(self, account: bytes) -> Twin | None:
        """Return the twin whose account or delegated signing key is the 32-byte `account`, or `None` if there is none.

        Raises:
            RegistryUnavailable: no usable response.
            RegistryRefused: the key is no longer valid, or (`AccountDeleted`) its twin was deleted.
        """
        ...

    async def put(self, signer: Signer, relays: frozenset[str], public_key: bytes | None) -> Twin:
        """Create or update the record of the signer's account. An identical record is not rewritten.

        Args:
            signer: the twin's key.
            relays: relay names, normalised by `names.normalize_relay`.
            public_key: the 33-byte encryption key, or `None` to receive plaintext payloads.

        Returns:
            the current record.

        Raises:
            RegistryUnavailable: no response.
            RegistryRefused: the registry rejected the record.
        """
        ...

    async def put_prekey(self, twin_id: int, prekey: bytes) -> Twin | None:
        """Publish a signed prekey in a twin's record; return the record, or `None` if prekeys are unsupported.

        Raises:
            RegistryUnavailable: no response.
            RegistryRefused: the registry rejected the prekey.
        """
        return None

    async def put_keys(self, record: "SignedTwin", *, follows: int | None = None) -> None:
        """Store a signed record that changes a twin's delegated signing keys or replaces its account key.

        `follows` is the version on which it builds. A registry that has a later one rejects the record.

        Raises:
            RegistryUnavailable: no response.
            RegistryRefused: the registry rejected the record, or does not support key changes.
        """
        raise RegistryRefused(
            "keys can change only in a registry that relays host, or in a file: with tfchain, relays let in nothing "
            "but the account"
        )

    async def put_name(self, signer: Signer, name: str) -> None:
        """Give the signer's twin this site name, which frees its previous name. An unchanged name is not rewritten.

        Raises:
            RegistryUnavailable: no response.
            RegistryRefused: the name is taken, the twin is not registered, or the registry does not support names.
        """
        raise RegistryRefused("this registry stores no names: list them under [names] in each site's configuration")

    async def get_by_name(self, name: str) -> Twin | None:
        """Return the twin with this site name, or `None`. The result is not pinned: programs use `SiteNames`.

        Raises:
            RegistryUnavailable: no usable response.
        """
        return None

    async def name_of(self, twin_id: int) -> str | None:
        """Return the site name of a twin, or `None`. The result is not pinned: programs use `SiteNames`.

        Raises:
            RegistryUnavailable: no usable response.
        """
        return None

    def watch(self) -> AsyncIterator[Twin]:
        """Yield a twin's record whenever it changes, forever. A backend yields only the changes that it can detect."""
        ...

    async def listed(self, after: int, limit: int) -> list[int]:
        """Return up to `limit` twin ids above `after`, ascending; empty if the backend cannot list twins.

        Raises:
            RegistryUnavailable: no usable response.
        """
        return []

    async def excluded(self) -> "list[Exclusion]":
        """Return all twins that the operator has deleted or suspended; empty if the backend has no such twins.

        Raises:
            RegistryUnavailable: no usable response.
        """
        return []

    def report_exclusions(self, exclusions: "Exclusions") -> None:
        """Make `watch` keep `exclusions` up to date."""
        return

    def network(self) -> "NetworkView | None":
        """Return this client's copy of the directory, which `watch` keeps current; `None` outside a named network."""
        return None

    def recall(self, twin: Twin) -> None:
        """Tell this client which record the local twin had before the process was restarted.

        If the registry has lost that record, the twin can then be registered again under the same id.
        """
        return

    def remember(self, known: "KnownTwins", names: Sequence[str] = ()) -> None:
        """Enable trust on first use: check each twin's record against the key saved (pinned) when it was first seen.

        Backends that are trusted ignore this call.

        Args:
            known: the persistent store of pinned keys.
            names: the names under which this registry's keys are saved there; by default its host.
        """
        return

    def known_twins(self) -> "KnownTwins | None":
        """Return the store in which this registry's keys are pinned; `None` if there is none."""
        return None

    def name_pins(self) -> "NamePins | None":
        """Return the store in which this registry's site names are pinned; `None` if the backend is trusted."""
        return None

    def on_contradiction(self, call: Callable[[int], None]) -> None:
        """Register a function to call with a twin's id when any lookup, or `watch`, contradicts its pin."""
        return

    def on_return(self, call: Callable[[], None]) -> None:
        """Register a function to call when `watch` sees the registry come back from an outage or a reset.

        The registry may have lost records by then.
        """
        return

    def problems(self) -> Iterable[Problem]:
        """Return what `watch` has found to be wrong with the registry's servers."""
        return ()

    async def close(self) -> None:
        """Close the registry's connections. Idempotent."""
        ...
