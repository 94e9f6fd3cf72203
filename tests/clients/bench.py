"""Runs a language's driver as a caller at lisbon, and as a worker at porto. README.md describes the driver."""

import asyncio
import json
import re
from asyncio.subprocess import PIPE
from contextlib import suppress
from itertools import count

from tests.support.processes import environment
from tests.support.terminal import Terminal
from tests.support.waiting import NEVER_S, PATIENCE_S, until
from tests.workers.site import kill


class Bench:
    """The caller and the worker keep running from one behaviour to the next, unless one fails."""

    def __init__(self, language, project, root, lisbon, porto, faro):
        self.language, self.project, self.root = language, project, root
        self.lisbon, self.porto, self.faro = lisbon, porto, faro
        self.handlers = 4 if language.concurrent else 1
        self.caller = self.worker = self._url = None
        self._caller_log = root / "caller.log"
        self._programs = []
        self._numbers = count()

    async def check(self, behaviour):
        self.lisbon.line.repair()
        await self.porto.redis.delete("msgbus.manual")
        try:
            if self._url != self.lisbon.url:
                await self.open(self.lisbon.url)
            await behaviour(self)
        except Exception:
            print(self.caller_log()[-4000:], self.worker, sep="\n")
            await self.kill_programs()
            raise

    async def kill_programs(self):
        await asyncio.gather(*map(kill, self._programs))
        if self.caller:
            with suppress(ProcessLookupError):
                self.caller.kill()
            await self.end_caller()

    def new_path(self):
        return self.root / f"file-{next(self._numbers)}"

    def caller_log(self):
        return self._caller_log.read_text(errors="replace")

    def logs(self):
        return self.caller_log() + "".join(one.output for one in self._programs)

    def _variables(self, **more):
        return environment(RMB_REDIS=self.lisbon.url, CHECKOUT=str(self.project.checkout), LC_ALL="C.UTF-8") | more

    async def start(self, line, **variables):
        terminal = await Terminal.start(line, self.project.directory, self._variables(**variables), self.new_path())
        self._programs.append(terminal)
        return terminal

    async def start_worker(self, url, lease_s=NEVER_S, prefix="", **variables):
        defaults = {"RMB_REDIS": url, "LEASE_SECONDS": str(lease_s), "CONCURRENCY": str(self.handlers)}
        return await self.start(f"exec {prefix} env {self.language.driver} serve", **defaults | variables)

    async def stop_worker(self):
        if self.worker and self.worker.runs:
            self.worker.process.terminate()
            await self.worker.end()

    async def replace_worker(self, url=None, **settings):
        await self.stop_worker()
        self.worker = await self.start_worker(url or self.porto.direct_url, **settings)
        return self.worker

    async def serve(self):
        if not (self.worker and self.worker.runs):
            self.worker = await self.start_worker(self.porto.direct_url)

    def runs(self, prefix):
        """The ids of the jobs that a handler has begun."""
        return sorted(re.findall(rf"(?m)^job ({prefix}.*)$", self.logs()))

    async def open(self, url):
        await self.close()
        if not self.caller:
            with self._caller_log.open("ab") as log:
                self.caller = await asyncio.create_subprocess_exec(
                    *("bash", "-c", f"exec env {self.language.driver} call"),
                    cwd=self.project.directory,
                    env=self._variables(),
                    stdin=PIPE,
                    stdout=PIPE,
                    stderr=log,
                    limit=2**24,
                )
        outcome = await self.ask("open", url=url)
        self._url = None if outcome else url
        return outcome

    async def close(self):
        if self._url:
            self._url = None
            assert not await self.ask("close")

    async def end_caller(self):
        """End its input, and return its exit code."""
        caller = self.caller
        caller.stdin.close()
        await asyncio.wait_for(caller.communicate(), PATIENCE_S)
        self.caller = self._url = None
        return caller.returncode

    def begin(self, op, **fields):
        """Give the caller an operation. By default it goes to `manual`, for which the test is the service."""
        defaults = {"op": op, "site": "porto", "command": "manual", "as": "json", "timeout": NEVER_S}
        self.caller.stdin.write(json.dumps(defaults | fields).encode() + b"\n")

    async def outcome(self):
        line = await asyncio.wait_for(self.caller.stdout.readline(), PATIENCE_S)
        assert line, "the driver has ended"
        return json.loads(line)

    async def ask(self, op, **fields):
        self.begin(op, **fields)
        return await self.outcome()

    async def work(self, do, value=None, **fields):
        await self.serve()
        return await self.ask("call", command="work", json={"do": do, "value": value}, **fields)

    async def orders_of(self, line):
        """Run a README's program that sends 200 orders to its own site. Return them in the order of arrival."""
        program = await self.start(line)
        assert await program.end() == 0, str(program)
        await until(lambda: self.lisbon.redis.llen("msgbus.order"), equals=200)
        return [json.loads(entry)["json"] for entry in await self.lisbon.redis.rpop("msgbus.order", 200)]

    async def request(self):
        return json.loads(await until(lambda: self.porto.redis.rpop("msgbus.manual")))

    async def respond(self, request, **fields):
        response = {"ref": request["ref"], "dst": request["src"]} | fields
        await self.porto.redis.lpush("msgbus.system.reply", json.dumps(response))

    async def round_trip(self):
        """Make a call. Requests travel in order, so this fails if an earlier one is still on its way."""
        self.begin("call", json="ping")
        await self.expect_ping()

    async def expect_ping(self):
        request = await self.request()
        assert request.get("json") == "ping"
        await self.respond(request, json="pong")
        assert await self.outcome() == {"result": "pong"}
