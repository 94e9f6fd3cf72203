"""The dashboard in `deploy/grafana` asks for metrics, labels and values that relay and gateway have."""

import asyncio
import json
import re
import shutil
import urllib.error
import urllib.request
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession
from prometheus_client.parser import text_string_to_metric_families

from rmb_peer.protocol.problem_reports import END
from rmb_peer.queues.leasing.worker_reports import FAILING_HTTP
from tests.monitoring.status_page.sample import relay_that_waits
from tests.support.named_network import named_relay
from tests.support.ports import server_port
from tests.support.processes import ROOT
from tests.support.programs import Program, RelayProgram, running, site
from tests.support.status_token import BEARER, TOKEN_FILE
from tests.support.waiting import PATIENCE_S, until

DASHBOARD: dict[str, Any] = json.loads((ROOT / "deploy/grafana/rmb.json").read_text(encoding="utf-8"))
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
QUERIES = {f"{panel['title']} {target['refId']}": target for panel in PANELS for target in panel["targets"]}
OF_PROMETHEUS = {"instance", "job", "program"}
"""Labels that every sample gets when it is collected, and the one that the queries make of `site` or `instance`."""

ONLY_WITH_OTHER_RELAYS = {"relay"}
"""A lone relay has no samples of these families, and so shows no label."""


@asynccontextmanager
async def programs_with_trouble(folder):
    """Yield a gateway, and the addresses of it, its relay, a named relay whose site reports a problem, and tunnels."""
    relay = RelayProgram(folder / "relay")
    async with (
        running(relay),
        site(folder / "a", [relay.url], "--http", "127.0.0.1:0") as a,
        named_relay(folder / "named", "--admin-listen", "127.0.0.1:0") as named,
        named.client(await named.join("porto")) as porto,
        AsyncExitStack() as stack,
    ):
        for report in (b"problem disk_low warning", END):
            await porto.pong(report)
        async with site(folder / "b", [relay.url]) as closed:
            pass
        await a.push(closed.twin, keep=600, ret="durable")
        await a.push(a.twin)
        await a.respond(await a.pop("msgbus.test.echo"), err={"code": 500, "message": "broken"})
        await a.pop()
        await FAILING_HTTP.record(a.redis.execute_command, "web")  # so that there is a problem with a subject
        with pytest.raises(urllib.error.HTTPError):  # refused, so that there is a reason
            urllib.request.urlopen(relay.url.replace("ws", "http"), b"no envelope", timeout=PATIENCE_S)
        tunnels = f"127.0.0.1:{server_port()}"
        port = server_port()
        (config := folder / "tunnels.toml").write_text(
            f'[[forward]]\nlisten = {port}\nsite = {a.twin}\ncommand = "db"\n'
        )
        await stack.enter_async_context(
            running(
                program := Program(
                    "rmb_peer", "tunnels", "--config", str(config), "-r", a.store.url, "--metrics", tunnels
                )
            )
        )
        await program.event("entry is running")
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.transport.abort()
        yield (
            a.gateway,
            (await a.gateway.event("http listening"))["address"],
            relay.url.removeprefix("ws://"),
            named.app.admin_address,
            tunnels,
        )


@pytest.mark.slow
async def test_every_query_finds_its_metric(tmp_path: Path) -> None:
    """Each expression is PromQL; its metrics exist, with the labels that it selects, groups or shows by."""
    promql = pytest.importorskip("promql_parser")
    async with programs_with_trouble(tmp_path) as (_, gateway, relay, named, tunnels):
        urls = *(f"http://{one}/metrics" for one in (gateway, relay, tunnels)), f"http://{named}/metrics/sites"

        async def is_sampled():
            labels, _ = await asyncio.to_thread(_labels, *urls)
            late = {
                "rmb_problems",
                "rmb_gateway_durable_messages",
                "relay_site_problems",
                "rmb_connection_events_total",
            }
            return late <= set(labels)

        await until(is_sampled)
        labels, families = await asyncio.to_thread(_labels, *urls)
    for title, target in QUERIES.items():
        expression = target["expr"].replace("$__rate_interval", "5m")
        promql.parse(expression)
        names = set(re.findall(r"[a-z_]+(?=\{)", expression)) - {"up"}
        assert names, title
        used = set(re.findall(r"(\w+)=~", expression)) | set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
        used |= {name for group in re.findall(r"by \(([^)]*)\)", expression) for name in group.split(", ")}
        for name in names:
            assert name in labels or name in families, f"{title}: there is no {name}"
            offered = labels.get(name, ONLY_WITH_OTHER_RELAYS) | OF_PROMETHEUS
            assert used <= offered, f"{title}: {name} has no label {used - offered}"


@pytest.mark.release
@pytest.mark.skipif(shutil.which("prometheus") is None, reason="Prometheus is not installed")
async def test_prometheus_answers_every_query(tmp_path: Path) -> None:
    """It collects from a gateway, its relay, and a relay that waits for another one; no panel stays empty."""
    async with programs_with_trouble(tmp_path) as programs, relay_that_waits(tmp_path) as (other, _):
        program, gateway, relay, named, tunnels = programs
        jobs = [
            {"job_name": path, "metrics_path": path, "scrape_interval": "1s", "static_configs": [{"targets": targets}]}
            for path, targets in (("/metrics", [relay, other.name, tunnels]), ("/metrics/sites", [named]))
        ]
        jobs[1]["authorization"] = {"credentials_file": str(TOKEN_FILE)}
        jobs[0]["static_configs"].append({"targets": [gateway], "labels": {"site": "shop"}})
        (tmp_path / "prometheus.yml").write_text(json.dumps({"scrape_configs": jobs}))
        address = f"127.0.0.1:{server_port()}"
        process = await asyncio.create_subprocess_exec(
            "prometheus",
            "--config.file=prometheus.yml",
            "--storage.tsdb.path=tsdb",
            f"--web.listen-address={address}",
            "--log.level=warn",
            cwd=tmp_path,
        )
        try:
            assert await _empty_panels(address) == []
            await until(partial(_gateway_states, address), equals=[{"shop": "1"}] * 2)
            await program.kill()
            await until(partial(_gateway_states, address), equals=[{"shop": "0"}] * 2)
        finally:
            process.kill()
            await process.wait()


def _filled_in(title: str) -> str:
    return QUERIES[title]["expr"].replace("$__rate_interval", "5m").replace("$instance", ".*")


async def _gateway_states(address: str) -> list[dict[str, str]]:
    """The values of the two panels that turn red, by their label."""
    states = []
    async with ClientSession(f"http://{address}", raise_for_status=True) as http:
        for title in ("Connected to a relay A", "Store answers A"):
            async with http.get("/api/v1/query", params={"query": _filled_in(title)}) as answer:
                rows = (await answer.json())["data"]["result"]
            states.append({row["metric"]["program"]: row["value"][1] for row in rows})
    return states


async def _empty_panels(address: str) -> list[str]:
    """Those that have no data after a minute and a half."""
    empty = list(QUERIES)
    with suppress(TimeoutError):
        async with asyncio.timeout(PATIENCE_S), ClientSession(f"http://{address}", raise_for_status=True) as http:
            while empty:
                await asyncio.sleep(0.5)
                for title in tuple(empty):
                    query = _filled_in(title)
                    with suppress(ClientError):  # it is starting
                        async with http.get("/api/v1/query", params={"query": query}) as answer:
                            if (await answer.json())["data"]["result"]:
                                empty.remove(title)
    return empty


def _labels(*urls: str) -> tuple[dict[str, set[str]], set[str]]:
    """Labels by the name of each sample, and the families, of which some have no samples yet."""
    labels: dict[str, set[str]] = {}
    families = set()
    for url in urls:
        with urllib.request.urlopen(urllib.request.Request(url, headers=BEARER), timeout=PATIENCE_S) as answer:
            text = answer.read().decode()
        families |= set(re.findall(r"(?m)^# TYPE (\S+)", text))
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                name = sample.name if sample.name in text else sample.name.removesuffix("_total")
                labels.setdefault(name, set()).update(sample.labels)
    return labels, families


def test_panels_do_not_overlap() -> None:
    """Each has a place, a number, and a word about what it shows."""
    cells = [
        (x, y)
        for panel in DASHBOARD["panels"]
        for place in [panel["gridPos"]]
        for x in range(place["x"], place["x"] + place["w"])
        for y in range(place["y"], place["y"] + place["h"])
    ]
    assert len(cells) == len(set(cells))
    assert max(x for x, _ in cells) < 24
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
    assert all(panel["description"] for panel in PANELS)
