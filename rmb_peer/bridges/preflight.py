"""Checks the logins of a bridge without connecting."""

from rmb_peer.bridges.fields import BadSetting
from rmb_peer.bridges.settings import BridgeSettings


def check_logins(settings: BridgeSettings) -> None:
    """Read the files and profiles that the logins name.

    Raises:
        BadSetting: one is missing or unusable.
    """
    try:
        settings.nats.options()
    except ValueError as error:
        raise BadSetting(str(error)) from None
