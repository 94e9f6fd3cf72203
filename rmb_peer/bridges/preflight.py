"""Checks the settings of a bridge without connecting."""

from rmb_peer.bridges.fields import BadSetting
from rmb_peer.bridges.s3.login import BadS3Login
from rmb_peer.bridges.settings import BridgeSettings, check_rules


def check_settings(settings: BridgeSettings, author: bytes | None = None) -> None:
    """Check what a start or a reload needs: entries that fit together, and a usable AWS configuration.

    Raises:
        BadSetting: the text names the setting.
    """
    check_rules(settings.publish, settings.subscribe, author)
    if settings.buckets is not None:
        settings.buckets.check(author)
        try:
            settings.buckets.login.verify()
        except BadS3Login as error:
            raise BadSetting(str(error)) from None


def check_configuration(settings: BridgeSettings, author: bytes | None = None) -> None:
    """Also read the files of the NATS login, for which a running bridge would wait.

    Raises:
        BadSetting: the text names the setting or the file.
    """
    check_settings(settings, author)
    try:
        settings.nats.options()
    except ValueError as error:
        raise BadSetting(str(error)) from None
