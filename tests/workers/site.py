"""A real site with an embedded Redis, which programs reach as another user, through a proxy that injects faults."""

import asyncio
import json
import os
import re
import shlex
import signal
import sys
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count

from hiredis import Reader
from redis.asyncio import Redis

from rmb_peer.commands.joining.toml_edit import with_settings
from rmb_peer.embedded.valkey_socket import url_in
from tests.support.ports import server_port
from tests.support.processes import environment
from tests.support.tcp_proxy import TcpProxy
from tests.support.terminal import Terminal
from tests.support.waiting import NEVER_S, until

LEASE_S = 5
QUEUE = "msgbus.upper"
OTHER_USER = "setpriv --reuid 65534 --regid 65534 --clear-groups env " if os.geteuid() == 0 else ""
"""Only root can change the user."""

_UNFINISHED = f"return #redis.call('KEYS', 'rmb:lease:*') + redis.call('EXISTS', '{QUEUE}', 'rmb:later')"
_LOGS = count()


class FaultyLine(TcpProxy):
    """Each fault is set to a text, and strikes where that text passes, in upper or lower case.

    Attributes:
        lose_replies_with: for each item, the connection breaks instead of delivering one reply that has it.
        lose_reply_to: Redis runs the next command that has it, and the connection breaks instead of the reply.
        down_at: the line goes `down` instead of delivering the next command that has it.
        silent_at: the next connection that sends it stays open, but delivers no further command.
        silent_with: the next connection that gets a reply with it stays open, but delivers nothing further.
        demoted_at: the next connection that sends it leads to a replica from then on, which rejects every command.
        slow_with: each reply that has it arrives in pieces, over four seconds.
        hides_json: responses lack the field `json`, as large ones do.
        full_at: Redis rejects each command that has it, as a full one does.
        sent: what each connection has sent since the last repair, in lower case.
    """

    def __init__(self, target):
        super().__init__(target)
        self.silent, self._demoted = set(), {}
        self.repair()

    def repair(self):
        self.lose_replies_with, self.lose_reply_to, self.down_at, self.down = [], None, None, False
        self.lost, self._doomed, self.hides_json = 0, None, False
        self.full_at = self.silent_with = self.silent_at = self.demoted_at = self.slow_with = None
        self.sent = defaultdict(bytearray)

    async def to_server(self, data, connection):
        if data:
            self.sent[connection] += data.lower()
        if self.silent_at and self.silent_at in data.lower():
            self.silent.add(connection)
            self.silent_at = None
        if connection in self.silent:
            return b""
        if self.demoted_at and self.demoted_at in data.lower():
            self._demoted[connection] = Reader()
            self.demoted_at = None
        if commands := self._demoted.get(connection):
            commands.feed(data)
            while command := commands.gets():  # Redis 6.2 wraps the error of a script
                wrapper = b"ERR Error running script: -" if command[0].lower() == b"evalsha" else b""
                connection.client.write(b"-%bREADONLY You can't write against a read only replica.\r\n" % wrapper)
            return b""
        if self.down_at and self.down_at in data.lower():
            self.down, self.down_at = True, None
        if self.down:
            connection.abort()
            raise ConnectionError
        if self.lose_reply_to and self.lose_reply_to in data.lower():
            self._doomed, self.lose_reply_to = connection, None
        if self.full_at and self.full_at in data.lower():
            connection.client.write(b"-OOM command not allowed when used memory > 'maxmemory'.\r\n")
            return b""
        return data

    async def to_client(self, data, connection):
        if self.silent_with and self.silent_with in data.lower():
            self.silent.add(connection)
            self.silent_with = None
            return b""
        if self.hides_json and b'"err":' in data:
            data = data.replace(b',"json":', b',"gone":')
        if self.slow_with and self.slow_with in data.lower():
            for index in range(8):
                connection.client.write(data[index : index + 1])
                await asyncio.sleep(0.5)
            return data[8:]
        if self.lose_replies_with and self.lose_replies_with[-1] in data.lower():
            self.lose_replies_with.pop()
        elif connection is not self._doomed:
            return data
        self.lost += 1
        connection.abort()
        raise ConnectionError


class NarrowLine(TcpProxy):
    """Like a real link, it leaves what it cannot pass yet in the sender's buffer. An upload is a long row of `X`.

    Attributes:
        stalls: the next connection with an upload stays open, but takes no further byte.
        seconds_per_byte: how slowly each connection sends.
        was_overtaken: a renewal has passed between two pieces of an upload.
    """

    buffer_bytes = 2**14

    def __init__(self, target):
        super().__init__(target)
        self.stalls, self.seconds_per_byte, self.was_overtaken = False, 0, False
        self._renewals, self._renewals_before = 0, {}

    async def to_server(self, data, connection):
        self._renewals += b"renew" in data or b"watch" in data
        if b"X" * 100 in data:
            self.was_overtaken |= self._renewals > self._renewals_before.setdefault(connection, self._renewals)
            if self.stalls:
                self.stalls = False
                await asyncio.Event().wait()
        await asyncio.sleep(len(data) * self.seconds_per_byte)
        return data


async def start_module(directory, *words):
    """Start `python -m WORDS`. Without a shell, it can come from the fork server."""
    log = directory / f"{next(_LOGS)}.log"
    return await Terminal.start(shlex.join(words), directory, environment(), log, (sys.executable, "-m", *words))


async def module_output(directory, *words):
    terminal = await start_module(directory, *words)
    assert await terminal.end() == 0, str(terminal)
    return terminal.output


async def kill(terminal):
    with suppress(ProcessLookupError):
        if terminal.runs:
            os.killpg(terminal.process.pid, signal.SIGKILL)
    await terminal.end()


@asynccontextmanager
async def relay(root):
    address = f"127.0.0.1:{server_port()}"
    terminal = await start_module(root, "relay", "--network", "acme", "--domain", address, "--listen", address)
    try:
        await terminal.until("listening")
        yield
    finally:
        await terminal.stop()


async def join(home):
    """Create `home`, and make it a site of the relay in its parent directory."""
    home.mkdir()
    invitation = await module_output(home.parent, "relay", "invite", "--for", home.name, "--once")
    await module_output(home, "rmb_peer", "join", re.search(r"rmbjoin\S+", invitation)[0])
    # While this site is off, one of another test could choose the same port.
    config = home / "rmb-gateway/gateway.toml"
    config.write_text(with_settings(config.read_text(), {"http": "127.0.0.1:0"}))


class Site:
    """Joins the relay in `root`, and calls its own worker by name. Programs run in `directory`."""

    def __init__(self, root, name, worker_command, directory, renews=True):
        self.renews = renews
        self.name, self.home, self.worker_command, self.directory = name, root / name, worker_command, directory
        self.workers, self._programs, self._jobs = [], [], count()

    async def __aenter__(self):
        await join(self.home)
        port = server_port()
        output = await module_output(self.home, "rmb_peer", "app", "add", "shop", "--listen", str(port))
        login = re.search(r"redis://\S+@", output)[0]
        async with AsyncExitStack() as stack:
            self.line = await stack.enter_async_context(FaultyLine(port))
            self.url = f"{login}127.0.0.1:{self.line.port}"
            self.redis = Redis.from_url(url_in(self.home / "rmb-gateway/store"), socket_timeout=None)
            await stack.enter_async_context(self.redis)
            stack.push_async_callback(self._stop)
            await self.start_gateway()
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_):
        await self._stack.aclose()

    async def _stop(self):
        await asyncio.gather(*map(kill, self._programs))
        await self.gateway.stop()

    async def start_gateway(self):
        await self.redis.connection_pool.disconnect()
        self.gateway = await start_module(self.home, "rmb_peer", "--group", f"shops={self.name}")
        await self.gateway.until("now connected")

    async def start(self, command, url=None):
        variables = environment(RMB_REDIS=url or self.url, LEASE_SECONDS=str(LEASE_S), LC_ALL="C.UTF-8")
        log = self.home / f"{next(_LOGS)}.log"
        line = f"trap : TERM; {OTHER_USER}{command}"  # the shell ends only after the program
        self._programs.append(terminal := await Terminal.start(line, self.directory, variables, log))
        return terminal

    async def add_socket_login(self):
        path = str(self.directory / "r+.sock")
        group = 65534 if OTHER_USER else os.getgid()
        output = await module_output(
            self.home, "rmb_peer", "app", "add", "web", "--socket", path, "--group", str(group)
        )
        return re.search(r"unix://\S+", output)[0]

    async def start_worker(self):
        if not self.workers or not self.workers[-1].runs:
            self.workers.append(await self.start(self.worker_command))

    @asynccontextmanager
    async def worker_on_a_narrow_line(self):
        await self.kill_worker()
        async with NarrowLine(self.line.target) as line:
            url = f"{self.url.rpartition(':')[0]}:{line.port}"
            self.workers.append(await self.start(self.worker_command, url))
            try:
                yield line
            finally:
                await kill(self.workers[-1])
        await self.kill_worker()

    def terminate_worker(self):
        os.killpg(self.workers[-1].process.pid, signal.SIGTERM)

    async def kill_worker(self):
        await kill(self.workers[-1])
        self.line.cut()

        async def is_connected():  # a wait that Redis still holds would move the next request
            return any(client["user"] == "app-shop" for client in await self.redis.client_list())

        await until(is_connected, equals=False)

    async def until(self, condition):
        """Wait for an async condition, and fail at once if the worker ends."""
        await self.workers[-1].until(condition)

    async def send(self, job, seconds=0, text=None, **fields):
        payload = {"id": job, "text": text or job, "seconds": seconds}
        request = {"cmd": "upper", "dst": self.name, "json": payload, "ret": f"answers.{job}", "exp": NEVER_S}
        await self.redis.lpush("msgbus.system.local", json.dumps(request | fields))

    def runs(self, prefix):
        """The ids of the jobs that a handler has begun, in order."""
        return re.findall(rf"(?m)^job ({prefix}.*)$", "".join(worker.output for worker in self.workers))

    async def begun(self, job):
        await self.workers[-1].until(f"job {job}\n")

    async def outcomes(self, job):
        """The result or the error code of each response."""
        responses = map(json.loads, await self.redis.lrange(f"answers.{job}", 0, -1))
        return [one["err"]["code"] if one["err"] else one.get("json") for one in responses]

    async def round_trip(self):
        await self.send(job := f"probe-{next(self._jobs)}")
        answers = f"answers.{job}"
        await self.until(lambda: self.redis.blmove(answers, answers, timeout=0.1))  # costs less than polling

    async def settle(self):
        """Wait until no further run or response can come. Requests and responses each travel in order."""

        async def is_idle():
            return await self.redis.eval(_UNFINISHED, 0) == 0

        await self.round_trip()
        await self.until(is_idle)
        await self.round_trip()

    async def expect(self, job, runs=1, result=None):
        await self.settle()
        assert len(self.runs(job)) == runs, f"the handler ran {len(self.runs(job))} times instead of {runs}"
        outcomes = await self.outcomes(job)
        assert outcomes == [result or job.upper()], f"the caller got {outcomes!r:.200}"
