"""A partner's site name among a bridge's readers is not pinned, but the bridge reports its new holder."""

import re
import shlex

import pytest

from rmb_peer.bridges import app
from rmb_peer.bridges.transports import transport
from rmb_peer.cli import main
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.registry.known_twins import open_known_twins
from tests.gateway.test_partner_rules import REGISTRY
from tests.gateway.test_rule_holders import FIRST, NAME, SECOND, SWAPPED
from tests.support.bridge_programs import running
from tests.support.guests import Directory, guest
from tests.support.ports import CLOSED
from tests.support.processes import run_here
from tests.support.waiting import until

SETTINGS = f"""
relay = ["ws://127.0.0.1:{CLOSED}"]
registry = "{REGISTRY}"
data = "bridge data"
[bridge.nats]
server = "nats://127.0.0.1:{CLOSED}"
[[bridge.publish.subjects]]
subject = "a"
stream = "A"
readers = ["{NAME}"]
"""


@pytest.mark.slow
async def test_a_new_holder_is_reported_until_the_advised_command_accepts_it(tmp_path, monkeypatch):
    registry = Directory()
    registry.view.tell(guest(FIRST, "warehouse"), guest(SECOND, "depot"))
    reviews = []

    async def open_registry(stack, settings, *_):
        pins = (await stack.enter_async_context(open_known_twins(settings.data))).under([REGISTRY]).name_pins()
        registry.name_pins = lambda: reviews.append(None) or pins
        return registry

    def conflicts():
        return [problem for problem in bridge.status()["problems"] if problem["code"] == "name_conflict"]

    monkeypatch.setattr(transport, "open_bridge_registry", open_registry)
    monkeypatch.setattr(app, "STATUS_EVERY_S", 0.02)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bridge.toml").write_text(SETTINGS)
    async with running(BridgeFile(tmp_path / "bridge.toml").named.read(), 1) as bridge:
        await until(lambda: len(reviews) > 1)
        assert not conflicts()
        registry.view.tell(*SWAPPED)
        await until(conflicts)
        (problem,) = conflicts()
        assert problem["severity"] == "error"
        assert f"from twin {FIRST} to twin {SECOND}" in problem["cause"]
        advised = shlex.split(re.search("`rmb-peer (.*)`", problem["remedy"])[1])
        assert advised[-1] == str(tmp_path / "bridge data")
        assert (await run_here(main, *advised)).code == 0
        await until(lambda: not conflicts())
