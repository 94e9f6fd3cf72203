"""Hostile invitations with a correct checksum, through `join`'s functions and its files. Nothing is dialled."""

import shutil
import tomllib
import tracemalloc
from dataclasses import replace

import pytest

from rmb_peer.commands import join
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.protocol.invitation import Invitation, read_invitation
from rmb_peer.protocol.names import relay_of_url
from rmb_peer.runtime.configuration.site_files import read_config_file
from rmb_peer.transport.tickets import Tickets
from tests.support import hostile
from tests.support.site_directory import prepare

GOOD = Invitation("wss://relay.test", bytes(32), ticket="good")
SETTINGS = {"mnemonic-file", "relay", "redis", "relay-ticket-file", "registry", "substrate", "http"}
MEMORY_BYTES_MAX = 4 * 1024 * 1024


def hostile_text(rng, valid):
    """A valid value, or one with hostile text inserted."""
    if rng.random() < 0.55:
        return valid
    at = rng.choice([len(valid), rng.randrange(len(valid) + 1)])
    extra = rng.choice([",wss://other.test", "#x", "?a=b", ";", "@", "[", ":0", "'a'", f":{hostile.number(rng)}"])
    return valid[:at] + (extra if rng.random() < 0.3 else hostile.text(rng, 4097)) + valid[at:]


def hostile_invitation(rng):
    registries = ["https://r.test", "http://r.test/registry/v1", "wss://chain.test/", "wss://node.test", "file:/x"]
    text = Invitation(
        hostile_text(rng, rng.choice(["wss://relay.test", "wss://relay.test/", "ws://[::1]:8080/path"])),
        hostile.blob(rng, 100) if rng.random() < 0.05 else bytes(32),
        tuple(hostile_text(rng, rng.choice(registries)) for _ in range(rng.choice([0, 0, 1, 1, 2, 3]))),
        rng.choice([None, hostile_text(rng, "ticket")]),
    ).text()
    return hostile_text(rng, text) if rng.random() < 0.1 else text


def check_files(folder, invitation, redis):
    """The gateway reads exactly what the invitation said, and only its owner can read the files."""
    path = folder / join.CONFIG
    assert set(tomllib.loads(path.read_text(encoding="utf-8"))) <= SETTINGS
    config = config_of([("join", read_config_file(path))])
    assert [relay_of_url(url) for url in config.relay] == [relay_of_url(invitation.relay)]
    assert (config.mnemonic_file, config.redis) == (folder / join.MNEMONIC, redis)
    if invitation.registry:
        assert (config.substrate or (config.registry,)) == invitation.registry
        assert all(url.lower().startswith(("http", "ws")) for url in invitation.registry)
    assert Tickets(config.relay_ticket_file, config.relay).of(config.relay[0]) == invitation.ticket
    assert all(file.stat().st_mode & 0o77 == 0 for file in folder.iterdir())


@pytest.mark.release
def test_hostile_invitations(tmp_path, monkeypatch):
    """Each is rejected in one printable line without writing a file, or gives files that say the same."""
    monkeypatch.delenv("RMB_RELAY_TICKET", raising=False)
    redis = "redis://:secret@store.test:6379"
    prepare(tmp_path / "first", GOOD, redis)  # loads the modules before memory is measured
    accepted = 0
    for rng in hostile.rounds(60):
        folder = tmp_path / ("a" + hostile.text(rng, 20).replace("/", "").replace("\0", "") + "z")
        text = hostile_invitation(rng)
        tracemalloc.start()
        try:
            invitation = read_invitation(text)
            prepare(folder, invitation, redis)
        except BadRequest as error:
            assert str(error).isprintable() and len(str(error)) < 1000 and not folder.exists()
            invitation = GOOD
            prepare(folder, invitation, redis)
        else:
            accepted += 1
        finally:
            peak = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
        assert peak < MEMORY_BYTES_MAX
        check_files(folder, invitation, redis)
        prepare(folder, replace(invitation, ticket="next"), redis)
        assert (folder / join.TICKET).read_text() == "next\n"
        shutil.rmtree(folder)
    assert accepted
