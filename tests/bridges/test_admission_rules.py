"""Whom a bridge rejects, without a broker or a relay."""

import pytest

from rmb_peer.bridges.core.requests import MESSAGES
from rmb_peer.bridges.failover.takeover_notice import TAKEOVER
from rmb_peer.endpoint.answers import ErrorAnswer
from rmb_peer.protocol.errors import NotAllowed
from tests.gateway.test_partner_rules import DEPOT, OTHER, SHOP, Bridge


def test_a_guest_that_reads_nothing_may_only_send_an_awaited_notice(tmp_path):
    gate = Bridge(tmp_path, "readers = '*'").gate
    assert not gate.policy.admits_guest(OTHER, TAKEOVER)
    gate.outsiders.await_from(OTHER, 60)
    assert gate.policy.admits_guest(OTHER, TAKEOVER)
    assert not gate.policy.admits_guest(OTHER, MESSAGES)


async def test_a_denied_reader_reaches_no_handler(tmp_path):
    async def echo(peer, command, payload):
        return payload

    admission = Bridge(tmp_path, "readers = '*'", "deny = ['7:*']").admission
    assert admission.excludes(SHOP)
    assert await admission.guarded(echo)(8, MESSAGES, b"data") == b"data"
    with pytest.raises(NotAllowed):
        await admission.guarded(echo)(SHOP, MESSAGES, b"data")


@pytest.mark.parametrize("reader", [SHOP, DEPOT])
def test_a_reload_ends_the_waiting_read_of_a_denied_site_and_of_any_guest(tmp_path, reader):
    readers = "readers = ['*', '*@acme']"
    bridge = Bridge(tmp_path, readers)
    with pytest.raises(ErrorAnswer), bridge.admission.unless_regrouped(reader), bridge.admission.reloading():
        bridge.settings = Bridge(tmp_path, readers, "deny = ['7:*']").settings
