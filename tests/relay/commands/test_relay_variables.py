"""In a container, variables tell the relay and its subcommands which settings and which Redis to use."""

import argparse

import pytest

from relay.commands import restore
from relay.commands.relay_locator import find_relay
from relay.commands.store import add_store_flags
from relay.settings.flags import parse_arguments


@pytest.fixture(autouse=True)
def variables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "relay.toml").write_text('admin-listen = ":9191"\nredis = "redis://file"')
    monkeypatch.setenv("RMB_RELAY_CONFIG", "relay.toml")
    monkeypatch.setenv("RMB_RELAY_REDIS", "redis://variable")


def found(*words):
    add_store_flags(parser := argparse.ArgumentParser())
    flags = parser.parse_args(words)
    return find_relay(parser, flags).operating.admin_port == 9191, flags.redis


def test_the_relay_and_its_subcommands_read_the_variables():
    config = parse_arguments([])
    assert (config.operating.admin_port == 9191, config.redis_url) == found() == (True, "redis://variable")


def test_flags_win():
    assert parse_arguments(["--redis", "redis://flag"]).redis_url == "redis://flag"
    assert found("--redis", "redis://flag") == (False, "redis://flag")
    assert found("--data", "other") == (False, None)


def test_a_variable_does_not_confirm_a_deletion(capsys):
    with pytest.raises(SystemExit):
        restore.main(["backup", "--replace"])
    assert "confirm the relay with --config or --redis" in capsys.readouterr().err
