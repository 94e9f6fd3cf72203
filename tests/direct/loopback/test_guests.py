"""No direct-link address is exchanged with a partner's site."""

import asyncio
import os
from dataclasses import replace

import pytest

from rmb_peer.direct.errors import NoDirectLink
from rmb_peer.direct.quic import open_socket
from rmb_peer.direct.twin_links import TwinLinks
from rmb_peer.direct.twins import ADDRESSES
from rmb_peer.endpoint.answers import ErrorAnswer
from tests.support.endpoints import Collector
from tests.support.guests import GUEST, OWN, pair


async def test_a_guest_is_neither_offered_nor_told_an_address():
    async with pair() as (_, own, other), open_socket(os.urandom(32), "127.0.0.1:0", ()) as socket:

        async def ask(twin, command, payload, timeout_s):
            return (await own.ask(twin, command, payload, timeout_s=timeout_s)).payload

        own.gate.enforce(replace(own.gate.policy, admits_guest=lambda twin, command: True))
        other.on_request(ADDRESSES, offers := Collector())
        async with asyncio.TaskGroup() as tasks:
            links = TwinLinks(socket, own, own._registry, tasks, ADDRESSES, ask, lambda twin: True)
        with pytest.raises(NoDirectLink, match="stays on the relays"):
            await links._twins.find(GUEST)
        with pytest.raises(ErrorAnswer, match="no direct link"):
            await other.ask(OWN, ADDRESSES, socket.address().to_bytes(), timeout_s=20)
        assert offers.got == []
