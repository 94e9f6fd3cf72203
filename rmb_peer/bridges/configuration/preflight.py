"""Validation of a bridge's settings without connecting to any server."""

from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.settings import BridgeSettings, check_rules
from rmb_peer.bridges.failover.standby import check_standby
from rmb_peer.bridges.s3.login import BadS3Login
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.extras import has_extra, needs_extra
from rmb_peer.runtime.network.relay_trust import RelayTrust


def check_settings(settings: BridgeSettings, author: bytes | None = None) -> None:
    """Check that publications and subscriptions do not conflict, and that the TLS and S3 settings are usable.

    This runs when a bridge starts or reloads. `author` is this bridge's public key, if known.

    Raises:
        BadSetting: a setting is invalid; the message names it.
    """
    check_rules(settings.publish, settings.subscribe, author)
    try:
        RelayTrust(settings.relay_pin, settings.ca_file)
    except BadRequest as error:
        raise BadSetting(without_wire_prefix(str(error))) from None
    if settings.buckets is not None:
        if not has_extra("s3"):
            raise BadSetting(needs_extra("a bridge with buckets", "s3"))
        settings.buckets.check(author)
        try:
            settings.buckets.login.verify()
        except BadS3Login as error:
            raise BadSetting(str(error)) from None


def check_configuration(settings: BridgeSettings, author: bytes | None = None) -> None:
    """Validate the settings like `check_settings`, and also check that the NATS credential files can be read.

    A running bridge does not fail on unreadable credential files, but waits for them.

    Raises:
        BadSetting: a setting or file is invalid; the message names it.
    """
    check_settings(settings, author)
    if settings.standby:
        check_standby(settings)
    try:
        settings.nats.options()
    except ValueError as error:
        raise BadSetting(str(error)) from None
