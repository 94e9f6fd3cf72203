"""The procedures of docs/operations/key-management.md and recover-a-network.md."""

import secrets
import shutil
import signal
from collections.abc import Callable
from functools import partial
from pathlib import Path

from tests.faults.bridges.bridge import Bridge
from tests.faults.bridges.faults import Fault, Turn
from tests.faults.bridges.flows import StreamFlow
from tests.faults.bridges.processes import Unavailable, retry

_FIRST_KEY = "me.mnemonic"


def _root(site: Bridge) -> Path:
    """The root key, which the operator keeps outside the site directory."""
    file = site.folder.with_suffix(".root")
    if not file.exists():
        shutil.copy(site.folder / _FIRST_KEY, file)
    return file


def _new_key(site: Bridge, *words: str) -> Path:
    def attempt() -> Path:
        file = site.folder / f"{secrets.token_hex(4)}.key"
        done = site.run("keys", *words, "--config", site.folder, "--mnemonic-file", _root(site), "--out", file)
        if done.returncode:
            raise Unavailable(f"keys {words[0]}: {done.stderr.strip()}")
        return file

    return retry(attempt)


def _revoke(site: Bridge) -> None:
    if site.settings["mnemonic-file"] != _FIRST_KEY:
        site.must("keys", "revoke", "--all", "--config", site.folder, "--mnemonic-file", _root(site))


def _rotate(site: Bridge, *flags: str) -> str:
    return _new_key(site, "rotate", *flags).name


def _replace_working_key(site: Bridge) -> str:
    _revoke(site)
    return _rotate(site)


def _return_to_root(site: Bridge) -> str:
    _revoke(site)
    return _FIRST_KEY


def _replace_root(site: Bridge) -> str:
    _new_key(site, "root").replace(_root(site))
    shutil.copy(_root(site), site.folder / _FIRST_KEY)
    return site.settings["mnemonic-file"]


def _restart(turn: Turn, site: Bridge, key_file: str) -> None:
    with site.stopped():
        site.settings["mnemonic-file"] = key_file
        site.configure()
        for flow in turn.flows.values():
            if isinstance(flow, StreamFlow):
                flow.write()


def _change_key(procedure: Callable[[Bridge], str], turn: Turn, *, needs_working_key: bool = False) -> None:
    """Follow a procedure, which returns the bridge's next key file, at the publisher and perhaps the subscriber."""
    for site in (turn.origin, turn.target)[: turn.random.choice((1, 2))]:
        turn.log(f"at the {site.name}")
        if needs_working_key and site.settings["mnemonic-file"] == _FIRST_KEY:
            _restart(turn, site, _rotate(site))
            turn.wait(15)
        with turn.maybe_offline(), site.process.may_end():  # its key may be void before the restart
            _restart(turn, site, procedure(site))
    turn.hold()


def _replace_network_key(turn: Turn) -> None:
    relay = turn.relay
    recovery_key = relay.process.log.with_name("recovery.key")
    if not recovery_key.exists():
        relay.command("recovery-key", recovery_key)
    with turn.maybe_offline(), relay.lock, relay.process.offline(signal.SIGTERM):
        relay.command("replace-key", "--since", "1s", "--keep", "all", "--recovery-key", recovery_key, "--yes")
    turn.wait(60)  # the sites follow within a minute


FAULTS: dict[str, Fault] = {
    "key-rotate": partial(_change_key, _rotate),
    "key-rotate-and-keep": partial(_change_key, lambda site: _rotate(site, "--keep"), needs_working_key=True),
    "key-revoke": partial(_change_key, _replace_working_key, needs_working_key=True),
    "key-return-to-root": partial(_change_key, _return_to_root, needs_working_key=True),
    "key-replace-root": partial(_change_key, _replace_root),
    "key-of-network": _replace_network_key,
}
