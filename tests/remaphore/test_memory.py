"""What remembers: `remaphore wait`, `remaphore lock`, `remaphore check`, as processes against a real NATS server."""

import asyncio
import re
import signal
import socket
import time
from contextlib import asynccontextmanager
from pathlib import Path

import nats as nats_library
import pytest

from rmb_peer.remaphore.core.configuration import show
from tests.support.ports import CLOSED
from tests.support.processes import Ended
from tests.support.remaphore import Nodes, Running, nats
from tests.support.waiting import GROWING_S, NEVER_S, until

pytestmark = [pytest.mark.slow, pytest.mark.real_start]


async def start(nodes: Nodes, node: str, command: str, *arguments: str) -> Running:
    """Start `remaphore COMMAND`; for a lock, `arguments` begins with its name."""
    if command == "lock":
        return await Running.start("lock", arguments[0], "-c", str(nodes.path(node)), *arguments[1:])
    return await Running.start(command, "-c", str(nodes.path(node)), *arguments)


async def run(nodes: Nodes, node: str, command: str, *arguments: str) -> Ended:
    return await (await start(nodes, node, command, *arguments)).end()


def alive(pid: int) -> bool:
    """Whether a process exists and is no zombie."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "Z"
    except FileNotFoundError:
        return False


# --- wait -------------------------------------------------------------------------------------------------------------


@pytest.mark.release
async def test_five_of_eight(tmp_path: Path) -> None:
    """Reports from before and after the start count, each peer once; five are enough, eight have to be known."""
    names = [f"n{n}" for n in range(8)]
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, ["boss", *names])
        await asyncio.gather(*(nodes.run(name, "-s", "--durable", "-u", "done", "ok") for name in names[:3]))
        await nodes.run("n0", "-s", "--durable", "-u", "done", "again")
        waiting = await start(
            nodes, "boss", "wait", "--name", "five", "-u", "done", "--count", "5", "--of", "8", "-t", f"{NEVER_S}s"
        )
        await waiting.says("Ready")
        for name in names[:3]:
            await waiting.prints(f"{name},".encode())
        await nodes.run("n3", "-s", "-u", "done", "two\nlines")  # not kept, but heard
        await waiting.prints(b"n3,two\nlines\n--< ")
        assert waiting.process.returncode is None
        await nodes.run("n4", "-s", "--durable", "-u", "done")
        ended = await waiting.end()
        assert ended.code == 0
        assert ended.out.count(b",") == 5

        late = await asyncio.gather(
            run(nodes, "boss", "wait", "--name", "any", "-u", "done", "--count", "any", "-t", f"{NEVER_S}s"),
            run(nodes, "boss", "wait", "--name", "all", "-u", "done", "--of", "9"),
        )
        for timeout_s in GROWING_S:
            short = await run(nodes, "boss", "wait", "--name", "all", "-u", "done", "-t", f"{timeout_s}s")
            if "4 of the 8" in short.err:
                break
    assert [end.code for end in (*late, short)] == [0, 2, 1]
    assert short.err.endswith("4 of the 8 reports came in time; nothing from: n3, n5, n6, n7")


# --- lock -------------------------------------------------------------------------------------------------------------


@pytest.mark.release
async def test_one_holder_at_a_time(tmp_path: Path) -> None:
    """Four commands that want the same lock run one after the other, each with a larger token."""
    log = tmp_path / "log"
    script = f'echo "begin $REMAPHORE_LOCK_TOKEN" >> {log}; sleep 0.1; echo "end $REMAPHORE_LOCK_TOKEN" >> {log}'
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, ["a", "b"])
        holders = [("lock", "name of a lock", "--", "sh", "-c", script)] * 4
        ended = await asyncio.gather(*(run(nodes, "a" if n % 2 else "b", *what) for n, what in enumerate(holders)))
        other = await run(
            nodes, "a", "lock", "other", "--", "sh", "-c", "echo $REMAPHORE_LOCK $REMAPHORE_LOCK_LEASE; exit 9"
        )
    assert [end.code for end in ended] == [0] * 4
    lines = [line.split() for line in log.read_text().splitlines()]
    tokens = [int(token) for _, token in lines[::2]]
    assert [word for word, _ in lines] == ["begin", "end"] * 4
    assert [int(token) for _, token in lines[1::2]] == tokens
    assert tokens == sorted(set(tokens))
    assert (other.code, other.out) == (9, b"other 30s\n")


LEASES_S = (3, 12, 48)
"""A lease runs in real time. A story for which the machine was too slow is told again with the next one."""

BUCKET = "remaphore-remaphore-locks"
NOT_RENEWED = "no renewal was confirmed in time"


class TooSlow(AssertionError):
    """The lease or a timeout was too short for what had to happen within it."""


def in_time(condition: object, what: str) -> None:
    if not condition:
        raise TooSlow(what)


@asynccontextmanager
async def holding(nodes: Nodes, lease_s: int, script: str):
    """Node a holds the lock L, and its script has printed a line."""
    holder = await start(nodes, "a", "lock", "L", "--lease", f"{lease_s}s", "--", "sh", "-c", script)
    try:
        await until(lambda: b"\n" in holder.out or holder.process.returncode is not None)
        in_time(holder.out, holder.err)
        yield holder
    finally:
        await holder.kill()


async def is_refused(nodes: Nodes, wait_s: float, text: str) -> None:
    """Node b waits for L in vain, and names the holder."""
    refused = await run(nodes, "b", "lock", "L", "-t", f"{wait_s}s", "--", "true")
    in_time(refused.code == 1 and text in refused.err, str(refused))


async def a_holder_that_is_killed(server, nodes: Nodes, lease_s: int) -> None:
    """Its command dies with it, and the next one gets the lock after the lease, with a larger token."""
    show_token = 'echo "$REMAPHORE_LOCK_TOKEN $$"'
    async with (
        holding(nodes, lease_s, f"{show_token}; exec sleep {NEVER_S}") as first,
        await nats_library.connect(server.url) as client,
    ):
        token, pid = map(int, first.out.split())
        await is_refused(nodes, lease_s / 3, "is held by a on")
        key = await client.jetstream().get_last_msg(f"KV_{BUCKET}", f"$KV.{BUCKET}.n.L")
        in_time(key.data, "the key has expired")
        assert key.headers["Nats-TTL"] == str(lease_s)
        second = await start(nodes, "b", "lock", "L", "--", "sh", "-c", show_token)
        await until(lambda: "is held by a on" in second.err or second.out)
        await first.kill(signal.SIGKILL)
        ended = await second.end()
        in_time(NOT_RENEWED not in first.err, first.err)
        assert "is held by a on" in ended.err
        assert ended.code == 0
        assert int(ended.out.split()[0]) > token
        assert not alive(pid)


async def a_lease_that_is_lost_stops_the_command_in_time(server, nodes: Nodes, lease_s: int) -> None:
    """When no renewal is confirmed the command gets SIGTERM, then SIGKILL, all before the key could expire."""
    async with holding(nodes, lease_s, "trap 'echo asked' TERM; echo $$; while :; do sleep 0.05; done") as holder:
        pid = int(holder.out.split()[0])
        lost = time.monotonic()  # the last renewal is no later than the kill
        await server.kill()
        await until(lambda: not alive(pid))
        in_time(time.monotonic() - lost < lease_s, "the command outlived the lease")
        ended = await holder.end()
    assert ended.code == 3
    assert f"lock L is lost: {NOT_RENEWED}; the command was stopped" in ended.err
    assert "try --lease 60s" in ended.err
    in_time(b"asked" in ended.out, "SIGKILL came before SIGTERM was handled")


async def a_short_outage_does_not_cost_the_lock(server, nodes: Nodes, lease_s: int) -> None:
    """A server that is killed and comes back within the lease finds the same holder."""
    gate = nodes.folder / "gate"
    async with holding(nodes, lease_s, f"echo; until [ -e {gate} ]; do sleep 0.05; done") as holder:
        started = time.monotonic()
        await server.restart()
        await is_refused(nodes, lease_s + 0.5, "is held by a on")
        assert time.monotonic() - started > lease_s
        gate.touch()
        ended = await holder.end()
        in_time(NOT_RENEWED not in ended.err, ended.err)
        assert ended.code == 0
        assert (await run(nodes, "b", "lock", "L", "--", "true")).code == 0


async def a_key_that_somebody_takes_away(server, nodes: Nodes, lease_s: int) -> None:
    """When the key is not ours any more the command is killed at the next renewal, and the new owner's key stays."""
    async with (
        holding(nodes, lease_s, f"echo; exec sleep {NEVER_S}") as holder,
        await nats_library.connect(server.url) as client,
    ):
        bucket = await client.jetstream().key_value(BUCKET)
        await bucket.put("n.L", b"mine")
        ended = await holder.end()
        in_time(NOT_RENEWED not in ended.err, ended.err)
        assert ended.code == 3
        assert "the key was taken or removed" in ended.err
        assert (await bucket.get("n.L")).value == b"mine"
        await is_refused(nodes, lease_s / 3, "an unknown holder")


async def tell(story, tmp_path: Path) -> None:
    for lease_s in LEASES_S:
        folder = tmp_path / f"{story.__name__}-{lease_s}"
        try:
            async with nats(folder) as server:
                await story(server, Nodes(folder, server.url, ["a", "b"]), lease_s)
        except TooSlow:
            if lease_s == LEASES_S[-1]:
                raise
        else:
            return


@pytest.mark.release
async def test_leases_in_trouble(tmp_path: Path) -> None:
    """Each story above, with a server of its own; they mostly wait, so they are told at once."""
    stories = (
        a_holder_that_is_killed,
        a_lease_that_is_lost_stops_the_command_in_time,
        a_short_outage_does_not_cost_the_lock,
        a_key_that_somebody_takes_away,
    )
    async with asyncio.TaskGroup() as told:
        for story in stories:
            told.create_task(tell(story, tmp_path))


@pytest.mark.release
async def test_signals_reach_the_command_and_free_the_lock(tmp_path: Path) -> None:
    """The command gets the signal, its end is the exit code, and the lock is free at once."""
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, ["a"])

        async def one(number: int) -> None:
            name, script = f"L{number}", f"echo; exec sleep {NEVER_S}"
            holder = await start(nodes, "a", "lock", name, "--lease", f"{NEVER_S}s", "--", "sh", "-c", script)
            await holder.prints(b"\n")
            await holder.kill(number)
            assert holder.process.returncode == 128 + number
            assert (await run(nodes, "a", "lock", name, "--", "true")).code == 0

        await asyncio.gather(one(signal.SIGTERM), one(signal.SIGINT))


@pytest.mark.release
async def test_a_lock_without_server_or_command(tmp_path: Path) -> None:
    """An unreachable server gives 3, a missing command 127 before anything is locked."""
    nodes = Nodes(tmp_path, f"nats://127.0.0.1:{CLOSED}", ["a"])
    ended = await asyncio.gather(
        run(nodes, "a", "lock", "L", "-t", "1s", "--", "true"), run(nodes, "a", "lock", "L", "--", "/nonexistent")
    )
    assert [end.code for end in ended] == [3, 127]


@pytest.mark.release
async def test_buckets_of_others(tmp_path: Path) -> None:
    """A bucket from a server before 2.11, or with a short limit, is changed; without the right to, senders are told."""
    logins = """authorization: { users: [
        { user: "admin", password: "a" },
        { user: "few", password: "f", permissions: { publish: { deny: "$JS.API.STREAM.UPDATE.>" } } } ] }"""
    async with nats(tmp_path, logins) as server:
        few, admin = (server.url.replace("//", f"//{login}@") for login in ("few:f", "admin:a"))
        client = await nats_library.connect(admin)
        stream = client.jetstream()
        for name in ("kept", "locks"):
            bucket = f"remaphore-remaphore-{name}"
            await stream.add_stream(
                name=f"KV_{bucket}", subjects=[f"$KV.{bucket}.>"], max_msgs_per_subject=1, max_age=2,
                duplicate_window=2, allow_rollup_hdrs=True,
            )  # fmt: skip
        limited, nodes = Nodes(tmp_path / "few", few, ["a"]), Nodes(tmp_path / "admin", admin, ["a"])
        lock, default, longer = await asyncio.gather(
            run(limited, "a", "lock", "x", "--", "true"),
            limited.run("a", "-s", "--durable", "-u", "short"),
            limited.run("a", "-s", "--durable", "--retention", "5s", "-u", "short"),
        )
        assert (lock.code, "was made by a NATS server before 2.11 and cannot be changed" in lock.err) == (3, True)
        assert (default.code, "kept for 2s only" in default.err) == (0, True)
        assert (longer.code, "was made for 2s" in longer.err) == (3, True)
        ended = await asyncio.gather(
            run(nodes, "a", "lock", "x", "--", "true"), nodes.run("a", "-s", "--durable", "-u", "kept")
        )
        assert [end.code for end in ended] == [0, 0]
        assert (await stream.stream_info("KV_remaphore-remaphore-kept")).config.max_age == 24 * 3600
        await client.close()


# --- check ------------------------------------------------------------------------------------------------------------


@pytest.mark.release
async def test_check_reports_permissions_and_clocks(tmp_path: Path) -> None:
    """All is well, a peer tells its time, and its command does not run."""
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, ["a", "b"])
        receiver = await (await nodes.start("b", "false")).ready()
        ended = await run(nodes, "a", "check")
        lines = ended.out.decode().splitlines()
        assert ended.code == 0, ended
        assert all(line.startswith("ok   ") for line in lines)
        for text in (
            "connected to nats://",
            "may receive messages",
            "may publish messages",
            "JetStream",
            "clock of b: ",
        ):
            assert any(text in line for line in lines)
        assert "Incoming" not in receiver.err
        await receiver.kill()


async def test_check_finds_what_is_wrong(tmp_path: Path) -> None:
    """Missing permissions fail; doubts about the file and silent peers are warnings; keys are never shown."""
    settings = (
        'authorization: { users: [{user: u, password: geheim, permissions: {publish: {deny: ["remaphore.all"]}}}] }'
    )
    async with nats(tmp_path, settings=settings) as server:
        nodes = Nodes(tmp_path, server.url.replace("//", "//u:geheim@"), ["a", "b"])
        private = show(nodes.settings("a")).split("[ Identities ]\n")[1].split()[1]
        text = nodes.path("a").read_text()
        nodes.path("a").write_text(f"colour: red\n{text}")
        nodes.path("a").chmod(0o644)
        ended = await run(nodes, "a", "check")
    out = ended.out.decode()
    assert ended.code == 3
    assert "FAIL may not publish messages: nats: permissions violation" in out
    assert "warn line 1: unknown key 'colour', ignored" in out
    assert "readable by everybody" in out
    assert private not in out + ended.err
    assert "geheim" not in out + ended.err


@pytest.mark.release
async def test_check_without_answers(tmp_path: Path) -> None:
    """Nobody answers: a warning, no failure; no server: a failure."""
    async with nats(tmp_path) as server:
        nodes = Nodes(tmp_path, server.url, ["a", "b"])
        alone, nowhere = await asyncio.gather(
            run(nodes, "a", "check"), run(Nodes(tmp_path, f"127.0.0.1:{CLOSED}", ["c", "d"]), "c", "check", "-t", "1s")
        )
    assert (alone.code, "no peer answered" in alone.out.decode()) == (0, True)
    assert (nowhere.code, "FAIL no server was reached" in nowhere.out.decode()) == (3, True)


@pytest.mark.release
async def test_a_silent_server_leaves_no_empty_reason(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        nodes = Nodes(tmp_path, f"127.0.0.1:{silent.getsockname()[1]}", ["a", "b"])
        received, waited, checked = await asyncio.gather(
            nodes.run("a", "-t", "100ms"),
            run(nodes, "a", "wait", "--name", "all", "-u", "x", "-t", "100ms"),
            run(nodes, "a", "check", "-t", "100ms"),
        )
    for text in (received.err, waited.err, checked.out.decode()):
        assert re.search(r"(?m)no server was reached( in time)?( \(.+\))?$", text), text
