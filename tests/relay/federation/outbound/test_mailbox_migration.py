"""What waits for a twin follows it to another relay: once, in order, as it came, whichever relay dies on the way."""

import time
from pathlib import Path

import pytest

from relay.federation.outbound import session_search
from relay.store.keys import lease_key
from relay.store.lease import Lease
from rmb_peer.protocol.address import Address
from rmb_peer.protocol.envelope import relay_error
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.registry.memory import MemoryRegistry
from tests.support.federation import Node, nodes
from tests.support.relay import Directory, receive, request, response, send
from tests.support.waiting import NEVER_S, until


def moves(node: Node, twin: int, to: str) -> None:
    """The registry says that a twin uses another relay."""
    node.directory.add(twin, relays=(to,))
    assert node.app.federation is not None
    node.app.federation.moved_mail.changed(node.directory.twins[twin])


async def fill(node: Node, count: int) -> list[str]:
    """Requests for twin 9, which is away."""
    node.directory.add(7, relays=(node.name,))
    node.directory.add(9, relays=(node.name,))
    uids = [str(number) for number in range(count)]
    async with node.client(7) as sender:
        for uid in uids:
            await send(sender, request(7, 9, uid))
        await until(lambda: _waiting(node, count))
    return uids


async def _waiting(node: Node, count: int, session: str = "") -> bool:
    return bool(await node.store.xlen(f"stream:9{session}") == count)


@pytest.mark.slow
async def test_it_follows(tmp_path: Path) -> None:
    """Several pages of it, with what comes meanwhile behind them; every envelope as its sender made it."""
    async with nodes(tmp_path, 2) as [old, new]:
        uids = await fill(old, 250)
        marked = request(7, 9, "marked", payload=b"x")
        marked.expiration = 77
        async with old.client(7) as sender:
            await send(sender, marked)
            await until(lambda: _waiting(old, 251))
            moves(old, 9, new.name)
            for number in range(50):
                await send(sender, request(7, 9, f"later{number}"))
            async with new.client(9) as receiver:
                came = [await receive(receiver) for _ in range(301)]
        assert [envelope.uid for envelope in came] == [*uids, "marked", *(f"later{number}" for number in range(50))]
        assert came[250] == marked
        assert await _waiting(old, 0)


@pytest.mark.slow
async def test_answers_sessions_and_errors(tmp_path: Path) -> None:
    """Each goes to the session that it waited for. An error of the old relay, which names nobody, arrives, too."""
    async with nodes(tmp_path, 2) as [old, new]:
        old.directory.add(7, relays=(old.name,))
        old.directory.add(9, relays=(old.name,))
        async with old.client(7) as sender:
            await send(sender, response(7, "9:js", "answer"))
            await until(lambda: _waiting(old, 1, ":js"))
        error = relay_error("e", "message has expired", int(time.time()), None)
        await old.app.error_replies.tell_sender(request(9, 7, "e"), error.error.message)
        await until(lambda: _waiting(old, 1))
        moves(old, 9, new.name)
        async with new.client(9) as gateway, new.client(9, "js") as browser:
            told = await receive(gateway)
            assert (told.uid, told.error.message) == ("e", "message has expired")
            assert Address.from_message(told.destination) == Address(9)
            assert (await receive(browser)).uid == "answer"


@pytest.mark.slow
async def test_it_moved_while_the_relay_was_down(tmp_path: Path) -> None:
    """Nobody tells of the change any more: the mail is found."""
    async with nodes(tmp_path, 2) as [old, new]:
        uids = await fill(old, 3)
        await old.stop()
        old.directory.add(9, relays=(new.name,))
        await old.start()
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(3)] == uids


@pytest.mark.slow
async def test_the_new_relay_learns_of_the_move_later(tmp_path: Path) -> None:
    async with nodes(tmp_path, 2) as [old, new]:
        await new.stop()
        new.directory = Directory(7, 9, relays=(old.name,))
        await new.start()
        uids = await fill(old, 3)
        moves(old, 9, new.name)
        await until(lambda: new.app.metrics.refusals["not_ours"] >= 3)
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in uids] == uids


@pytest.mark.slow
async def test_on_tfchain_the_new_relay_learns_of_a_new_twin_later(tmp_path: Path) -> None:
    async with nodes(tmp_path, 2) as [old, new]:
        await old.stop()
        await old.start(substrate=("ws://127.0.0.1:1",))
        await new.stop()
        new.directory = Directory(7, relays=(old.name,))
        await new.start()
        uids = await fill(old, 3)
        moves(old, 9, new.name)
        await until(lambda: new.app.metrics.refusals["unknown_twin"] >= 3)
        new.directory.add(9, relays=(new.name,))
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in uids] == uids


@pytest.mark.slow
async def test_a_relay_that_has_the_record_but_not_the_name_rejects_for_good(tmp_path: Path) -> None:
    async with nodes(tmp_path, 2) as [old, new]:
        await new.stop()
        await new.start(domains=("another.test",))
        await fill(old, 1)
        moves(old, 9, new.name)
        async with old.client(7) as sender:
            assert "rejected permanently" in (await receive(sender)).error.message


@pytest.mark.slow
async def test_each_scan_reads_an_expired_record_again(tmp_path: Path) -> None:
    """The relay has missed the change, and knows only that its records are doubtful."""
    async with nodes(tmp_path, 2) as [old, new]:
        await fill(old, 1)
        old.directory.uncached.add(9)
        old.directory.asked.clear()
        old.app.federation.moved_mail.found(9)
        await until(lambda: old.directory.asked.get(9))
        old.directory.add(9, relays=(new.name,))
        old.app.federation.moved_mail.found(9)
        await until(lambda: _waiting(new, 1))


@pytest.mark.slow
async def test_the_new_relay_is_away(tmp_path: Path) -> None:
    """The mail waits in the outbox, also over a restart of the old relay."""
    async with nodes(tmp_path, 2) as [old, new]:
        uids = await fill(old, 120)
        await new.down()
        moves(old, 9, new.name)
        await until(lambda: _waiting(old, 0))
        await old.stop()
        await old.start()
        await new.start()
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(120)] == uids


@pytest.mark.slow
async def test_the_old_relay_dies_between_the_two_steps(tmp_path: Path) -> None:
    """The page is in the outbox and still in the mailbox: it is not moved twice."""
    async with nodes(tmp_path, 2) as [old, new]:
        uids = await fill(old, 110)
        await new.down()
        before, counters = await old.store.xrange("stream:9"), await old.store.hgetall("relay.stored:{9}")
        moves(old, 9, new.name)
        await until(lambda: _waiting(old, 0))
        await old.stop()
        await old.store.delete("stream:9")
        await old.store.hset("relay.stored:{9}", mapping=counters)
        for entry_id, fields in before[100:]:  # as if the last page had not been removed
            await old.store.xadd("stream:9", fields, id=entry_id)
        await old.start()
        await until(lambda: _waiting(old, 0))
        assert await old.waiting_is(new.name, 110)
        await new.start()
        async with new.client(9) as receiver, old.client(7) as sender:
            await send(sender, request(7, 9, "last"))
            assert [(await receive(receiver)).uid for _ in range(111)] == [*uids, "last"]


@pytest.mark.slow
async def test_killed_in_the_middle(tmp_path: Path) -> None:
    """The next process moves the rest: nothing is lost, nothing is there twice, all is in order."""
    async with nodes(tmp_path, 2, lease_ms=500) as [old, new]:
        uids = await fill(old, 130)
        await old.stop()
        await new.down()
        async with old.dying() as first:
            assert first.door is not None
            moves(first, 9, new.name)
            await until(lambda: _has_begun(old, new))
            first.door.cut()
        await old.store.delete(lease_key("mail:9"))  # as if its time was over
        await old.start()
        moves(old, 9, new.name)
        await until(lambda: _waiting(old, 0))
        assert await old.waiting_is(new.name, 130)
        await new.start()
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(130)] == uids


async def _has_begun(old: Node, new: Node) -> bool:
    return await old.waiting(new.name) > 0


@pytest.mark.slow
async def test_two_processes(tmp_path: Path) -> None:
    """Both hear of the change; the mail is moved once."""
    async with nodes(tmp_path, 2) as [old, new]:
        uids = await fill(old, 250)
        async with old.another_process() as second:
            moves(old, 9, new.name)
            moves(second, 9, new.name)
            async with second.client(7) as sender, new.client(9) as receiver:
                await send(sender, request(7, 9, "last"))
                assert [(await receive(receiver)).uid for _ in range(251)] == [*uids, "last"]


@pytest.mark.slow
async def test_a_mailbox_that_another_process_empties_just_before_the_lease(tmp_path, monkeypatch):
    take = Lease.take

    async def take_after_the_other(lease):
        if lease.name == "mail:9":
            monkeypatch.setattr(Lease, "take", take)
            await old.app.federation.moved_mail.leave(old.directory.twins[9])
        return await take(lease)

    async with nodes(tmp_path, 2) as [old, new], old.another_process() as second:
        uids = await fill(old, 3)
        old.directory.add(9, relays=(new.name,))
        monkeypatch.setattr(Lease, "take", take_after_the_other)
        await second.app.federation.moved_mail.leave(old.directory.twins[9])
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in uids] == uids


@pytest.mark.slow
async def test_who_is_connected_keeps_its_mail(tmp_path: Path) -> None:
    """A gateway whose record names another relay gets what is for it here, as long as it stays."""
    async with nodes(tmp_path, 2) as [old, new]:
        old.directory.add(7, relays=(old.name,))
        old.directory.add(9, relays=(old.name,))
        async with old.client(9) as receiver, old.client(7) as sender:
            moves(old, 9, new.name)
            await send(sender, request(7, 9, "here"))
            assert (await receive(receiver)).uid == "here"


@pytest.mark.slow
async def test_a_full_outbox(tmp_path: Path) -> None:
    """What does not fit stays in the mailbox, and newer messages are refused rather than let past."""
    async with nodes(tmp_path, 2, entries_max=5) as [old, new]:
        uids = await fill(old, 8)
        await new.down()
        moves(old, 9, new.name)
        await until(lambda: _waiting(old, 3))
        async with old.client(7) as sender:
            await send(sender, request(7, 9, "newer"))
            text = f"older messages for twin 9 wait, and the outbox for relay {new.name} is full; try again in 5 s"
            assert (await receive(sender)).error.message == text
        await new.start()
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(8)] == uids


@pytest.mark.slow
async def test_a_relay_that_may_not_be_spoken_to(tmp_path: Path) -> None:
    """The mail stays, and senders hear at once why nothing newer is taken."""
    async with nodes(tmp_path, 2, deny=("127.0.0.1:*",)) as [old, new]:
        await fill(old, 1)
        moves(old, 9, f"127.0.0.1:{new.port}")
        async with old.client(7) as sender:
            await send(sender, request(7, 9, "newer"))
            assert f"this relay does not speak to 127.0.0.1:{new.port}" in (await receive(sender)).error.message
        assert await _waiting(old, 1)


@pytest.mark.slow
@pytest.mark.parametrize("sender_at", [0, 2])
async def test_it_reaches_a_session_at_another_relay_of_its_record(tmp_path: Path, sender_at: int) -> None:
    """What came before the session did, and what comes later. Mail for a session that is nowhere stays."""
    async with nodes(tmp_path, 3) as relays:
        one, two, _ = relays
        one.directory.add(7, relays=(relays[sender_at].name,))
        one.directory.add(9, relays=(one.name, two.name))
        async with relays[sender_at].client(7) as sender:
            await send(sender, request(7, "9:away", "stays"))
            await send(sender, request(7, "9:js", "before"))

            async def holders() -> list[Node]:
                return [node for node in (one, two) if await _waiting(node, 1, ":js")]

            await until(holders)
            [holder] = await holders()
            async with (two if holder is one else one).client(9, "js") as receiver:
                assert (await receive(receiver)).uid == "before"
                for number in range(150):
                    await send(sender, request(7, "9:js", str(number)))
                assert [(await receive(receiver)).uid for _ in range(150)] == list(map(str, range(150)))
        assert await _waiting(holder, 1, ":away")


@pytest.mark.slow
async def test_mail_that_the_other_relay_rejects_comes_back_and_rests(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(session_search, "REST_S", NEVER_S)
    async with nodes(tmp_path, 2) as [one, two]:
        one.directory.add(7, relays=(one.name,))
        one.directory.add(9, relays=(one.name, two.name))
        unsigned = request(7, 9, "unsigned")
        unsigned.ClearField("signature")
        async with one.client(7) as sender, two.client(9), two.client(9, "js") as other:
            await send(sender, unsigned)
            await until(lambda: two.app.metrics.refusals["unsigned"])
            for uid in map(str, range(20)):
                await send(sender, request(7, "9:js", uid))
                assert (await receive(other)).uid == uid
            assert two.app.metrics.refusals["unsigned"] <= 2, "it may come back during its move"
            async with one.client(9) as receiver:
                assert (await receive(receiver)).uid == "unsigned"


@pytest.mark.slow
async def test_a_change_in_the_cache_of_records_moves_the_mail(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with nodes(tmp_path, 2) as [old, new]:
        registry = MemoryRegistry()
        monkeypatch.setattr(registry, "get", new.directory.get)
        cache = CachedRegistry(registry)
        new.directory.add(7, relays=(old.name,))
        await cache.get(7)  # the relay ignores an empty cache
        await old.stop()
        with monkeypatch.context() as patch:
            patch.setattr(old, "directory", cache)
            await old.start()
        uids = await fill(old, 3)
        old.directory.add(9, relays=(new.name,))
        cache.invalidate(old.directory.twins[9])
        async with new.client(9) as receiver:
            assert [(await receive(receiver)).uid for _ in range(3)] == uids
