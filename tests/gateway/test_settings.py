"""The declarations of the gateway's settings."""

from dataclasses import fields

from rmb_peer.commands import run
from rmb_peer.gateway.configuration.config import GatewayConfig
from rmb_peer.gateway.configuration.settings import SECTIONS


def test_each_field_is_declared_once_and_has_a_flag() -> None:
    """The declarations, the fields of `GatewayConfig` and the flags name the same settings."""
    declared = sorted(setting.name for section in SECTIONS.values() for setting in section)
    assert declared == sorted(field.name for field in fields(GatewayConfig) if field.name != "tables")
    assert set(vars(run.build_parser().parse_args([]))) == {*declared, "mnemonic", "uploads", "config"}
