"""What an operator sees of a gateway's problem: `status`, its exit code, `doctor`, the page and the gauge."""

import asyncio
import json
import re

from aiohttp import request

from rmb_peer.commands import status
from rmb_peer.commands.diagnostics.store import examine_store
from rmb_peer.runtime.display.printable import printable
from tests.support.documented_problems import documented_severities
from tests.support.processes import run_here
from tests.support.status_token import BEARER

SEVERITIES = documented_severities("Gateway")
DOCTORS_WORDS = {"disk_not_persistent": "crash loses all writes", "store_unsuitable": "may evict"}


async def checked(config):
    ended = await run_here(status.main, "--check", "--json", "--redis", config.redis)
    return ended.code, json.loads(ended.out)


async def gauge(config):
    """Return the code and severity of each problem that the metrics count."""
    async with request("GET", f"http://{config.http}/metrics") as response:
        samples = re.findall(r'rmb_problems\{code="(\w+)",severity="(\w+)".*\} (\d+)', await response.text())
    return [(code, severity) for code, severity, count in samples for _ in range(int(count))]


async def page(config):
    async with request("GET", f"http://{config.http}/page/events", headers=BEARER) as response:
        return json.loads((await response.content.readline()).removeprefix(b"data: "))["problems"]


async def outputs_without(config, code, severity):
    exit_code, shown = await checked(config)
    found = [problem for problem in shown["problems"] if (problem["code"], problem["severity"]) == (code, severity)]
    if not found:
        return ["status", shown["problems"]]
    cause = re.split(r"\d+ (?:s|min)\b", found[0]["cause"])[0]  # an age grows between two outputs
    findings = await asyncio.to_thread(list, examine_store(config))
    words = DOCTORS_WORDS.get(code, printable(cause))
    has_only_warnings = all(problem["severity"] == "warning" for problem in shown["problems"])
    outputs = {
        "--check": (exit_code == 0) == shown["healthy"] == has_only_warnings,
        "doctor": any(words in finding.text for finding in findings if finding.result != "ok"),
        "page": any(line.startswith(cause) for line in await page(config)),
        "gauge": (await gauge(config)).count((code, severity)) == len(found),
    }
    return [name for name, has_it in outputs.items() if not has_it]
