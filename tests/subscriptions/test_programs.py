"""Commands, the SDK and px subscribe to their sources. `recorder.py` explains the tables."""

from unittest.mock import MagicMock

from rmb_peer.commands import run as run_command
from rmb_peer.commands import topic as topic_command
from rmb_peer.commands.tunnelling import servers
from rmb_peer.px.admin import AdminHandler
from rmb_peer.px.core.leader import Leader
from rmb_peer.px.core.service import Service as PxService
from rmb_peer.px.node import Node
from rmb_peer.runtime.configuration.reloads import Reloads
from rmb_peer.sdk.direct import DirectClient
from rmb_peer.sdk.service import Service
from tests.subscriptions.recorder import COLLABORATORS, calls_of, each_listener, missing_subscriptions

SOURCES = {
    AdminHandler.__init__: ["replica.applied"],
    DirectClient._attach: [
        "endpoint.guests.listeners",
        "endpoint.on_request",
        "endpoint.on_request",
        "endpoint.on_answer",
    ],
    Leader: ["replica.applied"],
    Node._restore: ["self._member.replica.applied"],
    PxService: ["replica.applied"],
    Reloads.on_change: ["self._appliers.__setitem__"],
    Reloads.on_changes: ["self._groups"],
    Reloads.on_reload: ["self._always.__setitem__"],
    Service.on: ["Service().reject_with"],
}

REPLACED = {
    Leader: [COLLABORATORS],
    PxService: [COLLABORATORS],
    Service.on: [COLLABORATORS],
}


@each_listener(SOURCES)
async def test_a_listener_subscribes_to_its_sources(listener):
    assert not await missing_subscriptions(listener, SOURCES, REPLACED, {})


async def test_the_command_that_listens_to_a_topic_warns_of_gaps(monkeypatch):
    monkeypatch.setattr("rmb_peer.sdk.client.Client", client := MagicMock())
    await calls_of(topic_command._listen)
    assert client().topic().__aenter__.return_value.on_gap is topic_command._warn


def test_a_gateway_applies_new_settings_of_its_log(monkeypatch):
    monkeypatch.setattr(run_command, "read_flags", lambda *_: {"config": None})
    monkeypatch.setattr(run_command, "load_gateway", lambda *_: (MagicMock(), MagicMock()))
    monkeypatch.setattr("rmb_peer.gateway.app.Gateway", gateway := MagicMock())
    monkeypatch.setattr("rmb_peer.gateway.identity.state_pins.state_pin_file", MagicMock())
    monkeypatch.setattr("rmb_peer.runtime.logs.setup_logging", setup_logging := MagicMock())
    monkeypatch.setattr("rmb_peer.runtime.processes.server.run_until_signalled", lambda make, *_, **__: make())
    assert run_command.main([]) == 0
    names, apply = gateway().reloads.on_changes.call_args.args
    apply(MagicMock(debug=2, log_format="json"))
    assert names == ("debug", "log_format")
    setup_logging.assert_called_with(2, "json")


def test_a_served_tunnel_asks_which_callers_to_reject(monkeypatch):
    service = MagicMock()
    callers = MagicMock()
    monkeypatch.setattr(servers, "program_problem", lambda program: "")
    monkeypatch.setattr(servers.serve, "make_service", lambda *_: (service, None))
    servers._service(MagicMock(store=None), [], callers)
    service.reject_with.assert_called_once_with(callers.rejection)
