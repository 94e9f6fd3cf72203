"""The errors of the hosted registry."""

from rmb_peer.registry.errors import RegistryRefused, RegistryUnavailable


class NoAgreement(RegistryUnavailable):
    """The px cluster of a shared registry cannot commit or confirm anything now."""


class IdNotYours(RegistryRefused):
    """Error for a record whose twin id was not allocated to the record's account."""


class VersionNotGreater(RegistryRefused):
    """Error for a record whose version is not greater than the stored one.

    Attributes:
        current: the stored version.
    """

    def __init__(self, twin_id: int, current: int) -> None:
        super().__init__(f"the record of twin {twin_id} has version {current}: sign a greater version")
        self.current = current


class TwinDeleted(RegistryRefused):
    """Error for a request with the id or a key of a twin that the registry's operator has deleted."""

    def __init__(self, twin_id: int, *, network: str | None = None) -> None:
        self.twin_id = twin_id
        super().__init__(
            f"site {twin_id} was removed from the network {network}: to return, it needs a new key and a new invitation"
            if network
            else f"twin {twin_id} was deleted from this registry: only its operator can let it back in, with "
            f"`rmb-relay twins resume {twin_id}`"
        )


class NameConflict(RegistryRefused):
    """Error for a site name that another twin has, or that is older than the twin's stored name."""


class RegistryClosed(RegistryRefused):
    """Error for a new account that requests a twin id when only the registry's operator may allocate ids."""


class RegistryFull(RegistryRefused):
    """Error raised when the registry has reached its limit and cannot allocate another twin id."""
