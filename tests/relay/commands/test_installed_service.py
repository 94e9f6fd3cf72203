"""Subcommands find the data of a relay that runs as a systemd service, whose default is relative to its unit."""

import argparse

import pytest

from relay.commands.relay_locator import add_locator_flags, find_relay
from rmb_peer.commands.shared.unit_file import Unit
from rmb_peer.runtime.processes import installed_units


def data_of(*words):
    add_locator_flags(parser := argparse.ArgumentParser())
    flags = parser.parse_args(list(map(str, words)))
    assert find_relay(parser, flags).data_folder == flags.data
    return flags.data.absolute()


def ran_in(directory):
    (data := directory / "rmb-relay-data").mkdir(parents=True)
    (data / "relay.json").write_text('{"url": "http://a", "admin_url": "http://a", "certificate": null}')
    return data


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(installed_units, "SYSTEM_UNITS", tmp_path / "units")
    monkeypatch.setattr(installed_units, "SYSTEM_STATE", tmp_path / "lib")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "own"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (path := tmp_path / "100% my $relay.toml").write_text("")
    return path


def install(units, name, config, user):
    units.mkdir(parents=True, exist_ok=True)
    (units / f"{name}.service").write_text(Unit(name, "RMB relay", ("rmb-relay", "--config", str(config)), user).text())


@pytest.mark.parametrize(("units", "state", "user"), [("units", "lib", "rmb"), ("own/systemd/user", "state", None)])
def test_the_configuration_file_is_enough(config, tmp_path, units, state, user):
    (other := tmp_path / "other.toml").write_text("")
    for name, path in (("a", other), ("b", config)):
        install(tmp_path / units, name, path, user)
        ran_in(tmp_path / state / name)
    assert data_of("--config", config) == tmp_path / state / "b/rmb-relay-data"


def test_a_named_directory_comes_first_then_a_running_service_then_the_current_directory(config, tmp_path):
    install(tmp_path / "units", "a", config, "rmb")
    ran_in(tmp_path / "lib/a")
    assert data_of("--config", config, "--data", "rmb-relay-data") == tmp_path / "rmb-relay-data"
    here = ran_in(tmp_path)
    assert data_of("--config", config) == here
    (tmp_path / "lib/a/rmb-relay-data/valkey.sock").touch()
    assert data_of("--config", config) == tmp_path / "lib/a/rmb-relay-data"


def test_lost_data_is_restored_where_the_service_looks_for_it(config, tmp_path):
    install(tmp_path / "units", "a", config, "rmb")
    state = tmp_path / "lib/a"
    assert data_of("--config", config) == data_of("--data", state) == state / "rmb-relay-data"
    config.write_text(f'data = "{state}"')
    assert data_of("--config", config) == data_of("--data", state) == state


def test_the_state_directory_stands_for_the_data_directory_in_it(config, tmp_path):
    data = ran_in(tmp_path / "lib/rmb-relay")
    assert data_of("--data", data.parent) == data_of("--data", data) == data
    (data.parent / "relay.json").write_text((data / "relay.json").read_text())
    assert data_of("--data", data.parent) == data.parent
