"""Reads a relay's problems as its operator does: from the gauge, `rmb-relay status` and the status page."""

import json
import re
from collections import Counter
from functools import partial
from tempfile import NamedTemporaryFile

import aiohttp

from relay.cli import main
from relay.network.monitor import GAUGES_S
from tests.support.documented_problems import documented_severities
from tests.support.network import Relay
from tests.support.offers import offered
from tests.support.processes import run_here
from tests.support.status_token import BEARER
from tests.support.stepped.stories import eventually
from tests.support.waiting import until

ADMIN = "--admin-listen=127.0.0.1:0"
FORWARDED = {"X-Forwarded-For": "192.0.2.1"}


def documented():
    """Return the severity of each code in the manual."""
    return documented_severities("Relay")


async def gauge(address, headers=None):
    async with aiohttp.request("GET", f"http://{address}/metrics", headers=headers) as response:
        found = re.findall(r'(?m)^rmb_problems\{code="(\w+)",severity="(\w+)"\} (\d+)', await response.text())
    return {code: (severity, int(count)) for code, severity, count in found}


async def assert_everywhere(relay, *codes, wait=until):
    """Wait until every output has exactly these problems. A code is repeated for each further problem with it."""
    severities = documented()
    expected = sorted((code, severities[code]) for code in codes)
    await wait(lambda: _differing_output(relay, expected), equals=None)


async def _differing_output(relay, expected):
    """Return the first output with other problems than `expected`. The outputs are updated at different times."""
    admin = relay.app.admin_address
    counted = await gauge(admin)
    if counted != {code: (severity, count) for (code, severity), count in Counter(expected).items()}:
        return counted

    exit_code = any(severity != "warning" for _, severity in expected)
    as_json = await _status_with_redis(relay, "--json")
    problems = json.loads(as_json.out)["problems"]
    if (as_json.code, sorted((one["code"], one["severity"]) for one in problems)) != (exit_code, expected):
        return as_json
    assert all(one["remedy"] for one in problems), problems

    causes = [_lasting_part(one["cause"]) for one in problems]
    async with aiohttp.request("GET", f"http://{admin}/page/events", headers=BEARER) as response:
        if response.status == 503:  # the pages of earlier looks count as open until their next update
            return await response.text()
        page = json.loads((await response.content.readline()).removeprefix(b"data: "))["problems"]
    if len(page) != len(causes) or not all(cause in "\n".join(page) for cause in causes):
        return page
    if not expected:
        return None

    as_text = await _status_with_redis(relay)
    if not all(cause in as_text.out.decode() for cause in causes):
        return as_text
    from_afar = await _status(relay)
    return None if from_afar.code == exit_code else from_afar


async def _status(relay, *flags):
    urls = (f"--url=http://{relay.name}", f"--admin-url=http://{relay.app.admin_address}")
    return await run_here(main, "status", "--check", "--interval-s=0", *urls, *flags)


async def _status_with_redis(relay, *flags):
    with NamedTemporaryFile(buffering=0, suffix=".toml") as config:
        config.write(f'redis = "{relay.redis_url}"\n'.encode())
        return await _status(relay, "--config", config.name, *flags)


def _lasting_part(cause):
    """Return the first words of a cause. Its numbers and its last error may differ between two outputs."""
    return re.search(r"[^\d.:]{12,}", cause)[0]


class Machine(Relay):
    """A relay of a story, without TLS and with a status page."""

    async def start(self, *flags):
        await super().start("--tls=off", ADMIN, *flags)

    async def run(self, line, code=0):
        """Run `rmb-relay LINE`."""
        found, _, errors = await self.now.command(*line.split())
        assert found == code, errors

    async def remedies(self):
        """Return the remedies of all problems, one per line."""
        *_, folder = self._place
        config = folder.with_name(f"{folder.name}.toml")  # the offered commands name it, so it must stay
        config.write_text(f'redis = "{self.now.redis_url}"\n')
        status = await _status(self.now, "--config", str(config), "--json")
        return "\n".join(one["remedy"] for one in json.loads(status.out)["problems"])

    async def paste(self, start, text=None, **placeholders):
        """Run the command that begins with `start`, from `text` or else from the present `remedies`."""
        words = offered(text or await self.remedies(), start, **placeholders)
        await self.run(" ".join(words[1:]))

    async def shows(self, *codes):
        await assert_everywhere(self.now, *codes, wait=partial(eventually, pause_s=GAUGES_S))

    async def is_healthy(self):
        await self.shows()


async def machine(network, name, *flags, joins=None):
    """Start a relay. `joins` is the primary that invites it."""
    made = Machine(network.folder / name, *await network.store(name))
    network.stack.push_async_callback(made.stop)
    invitation = ("--join", (await joins.now.invite("--relay")).text()) if joins else ()
    await made.start(*invitation, *flags)
    return made
