"""Invitations on a whole relay: who may come, until when, and what becomes of those who came."""

import time
from pathlib import Path

import pytest
from websockets.exceptions import ConnectionClosed, InvalidStatus

from relay.limits.settings import LimitSettings
from relay.signin import invitations as module
from relay.signin.invitations import InvitationRecord, Invitations, TooMany
from rmb_peer.runtime.network.http_response import TICKET_HEADER
from tests.support.relay import Directory, TestBed, relay


async def refusal(bed: TestBed, twin: int, ticket: str) -> str:
    """Why this twin may not sign in."""
    with pytest.raises(InvalidStatus) as error:
        await bed.client(twin, additional_headers={TICKET_HEADER: ticket})
    return (error.value.response.body or b"").decode()


@pytest.mark.slow
async def test_a_guest_comes_stays_and_is_sent_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """New ones until the last day, known ones after it, nobody once it was taken back."""
    monkeypatch.setattr(module, "LOOK_S", 0.02)
    now_s = time.time()
    async with relay(tmp_path, Directory(7, 8), limits=LimitSettings(admission="ticket")) as bed:
        invitations = Invitations(bed.store, time.time)
        assert "not known" in await refusal(bed, 7, "sesame")
        await invitations.add("sesame", InvitationRecord("ann", int(now_s), int(now_s) + 3600))
        headers = {TICKET_HEADER: "sesame"}
        async with bed.client(7, additional_headers=headers) as client:
            await (await client.ping())
        await invitations.add("sesame", InvitationRecord("ann", int(now_s), int(now_s) - 1))
        assert "has expired" in await refusal(bed, 8, "sesame")
        async with bed.client(7, additional_headers=headers) as client:
            await (await client.ping())
            assert bed.reload()  # of the files, which know nothing of it
            await (await client.ping())
            assert [(one.name, twins) for one, twins in await invitations.listed()] == [("ann", [7])]
            assert [(one.twins, one.connected) for one in await invitations.guests(9) or ()] == [([7], [7])]
            assert await invitations.revoke("ann") == 1
            with pytest.raises(ConnectionClosed) as error:
                await client.recv()
            assert error.value.rcvd is not None and error.value.rcvd.code == 1008
        assert "not known" in await refusal(bed, 7, "sesame")
        assert await invitations.listed() == []


async def test_others_stay(tmp_path: Path) -> None:
    """Taking one back leaves the others; there is room for a limited number."""
    async with relay(tmp_path, Directory(7), limits=LimitSettings(admission="ticket")) as bed:
        invitations = Invitations(bed.store, time.time)
        for name in ("ann", "bob", "ann"):
            await invitations.add(f"{name}{time.monotonic_ns()}", InvitationRecord(name, 1, None))
        assert await invitations.revoke("ann") == 2
        assert await invitations.revoke("ann") == 0
        assert [one.name for one, _ in await invitations.listed()] == ["bob"]
        with pytest.MonkeyPatch.context() as patched, pytest.raises(TooMany, match="--revoke"):
            patched.setattr(module, "TICKETS_MAX", 1)
            await invitations.add("x", InvitationRecord("carl", 1, None))


async def test_a_store_that_is_away(tmp_path: Path) -> None:
    """The guest is asked to come again, and not told that the ticket is wrong."""
    async with relay(tmp_path, Directory(7), limits=LimitSettings(admission="ticket")) as bed:
        await bed.store.set("relay.invitations", "a string in its place")
        assert "is unavailable: try again" in await refusal(bed, 7, "sesame")
