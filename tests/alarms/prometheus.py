"""Scrapes programs on the stepped clock, and lets promtool evaluate the shipped rules on the recorded series."""

import asyncio
import re
import subprocess
import time
from collections import defaultdict
from dataclasses import dataclass, field

import aiohttp
import yaml

from tests.support.processes import ROOT
from tests.support.status_token import BEARER

RULES = ROOT / "deploy/prometheus/alerts.yml"
SCRAPE_S = 15

_SAMPLE = re.compile(r"(?m)^(\w+)(?:\{(.*)\})? (\S+)$")
_WAKING = 'ALERTS{alertstate="firing", level="wake"}'


@dataclass
class Target:
    address: str
    labels: dict[str, str]
    path: str = "/metrics"


@dataclass
class Prometheus:
    """Times are numbers of scrapes. Only the metrics that the rules name are kept."""

    targets: list[Target] = field(default_factory=list)
    now: int = -1
    _series: dict[str, dict[int, str]] = field(default_factory=lambda: defaultdict(dict))
    _expectations: list[dict] = field(default_factory=list)

    async def run(self):
        names, began_s = set(re.findall(r"\w+", RULES.read_text())), time.time()
        while True:
            for target in self.targets:
                for name, labels, value in await _scrape(target):
                    if name in names:
                        if name.endswith("_timestamp_seconds"):  # promtool's time begins at 0
                            value = str(float(value) - began_s)
                        self._series[_series(name, labels, **target.labels)][self.now + 1] = value
            self.now += 1
            await asyncio.sleep(began_s + (self.now + 1) * SCRAPE_S - time.time())

    def expect(self, title, since, alerts):
        """Since that scrape, exactly these waking alerts have fired. Each is a site and a service.

        An alert's service is its `subject`, or else its `code`, or else its name.
        """
        fired = f"max_over_time({_WAKING}[{(self.now - since) * SCRAPE_S + 1}s])"
        for label in ("alertname", "code", "subject"):
            fired = f'label_replace({fired}, "service", "$1", "{label}", "(.+)")'
        self._expectations.append(
            {
                "expr": f"# {title}\ncount by (site, service) ({fired})",
                "eval_time": f"{self.now * SCRAPE_S}s",
                "exp_samples": [{"labels": _series("", site=site, service=name), "value": 1} for site, name in alerts],
            }
        )

    def unmet(self, folder):
        """Return promtool's report on the expectations that are not met, with the problems that were recorded."""
        test = {
            "interval": f"{SCRAPE_S}s",
            "input_series": [{"series": name, "values": self._values(one)} for name, one in self._series.items()],
            "promql_expr_test": self._expectations,
        }
        file = folder / "recording.yml"
        file.write_text(
            yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": f"{SCRAPE_S}s", "tests": [test]})
        )
        ended = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
        if ended.returncode == 0:
            return []
        return [re.sub(r"\\ncount by .*(, time)", r'"\1', ended.stdout + ended.stderr), *self._problems()]

    def _values(self, values):
        return " ".join(values.get(at, "stale" if at - 1 in values else "_") for at in range(self.now + 1))

    def _problems(self):
        for name, values in self._series.items():
            if "_problems{" in name:
                edges = [at for at in range(self.now + 2) if (at in values) != (at - 1 in values)]
                yield f"{name} begins and ends at minutes {[at * SCRAPE_S / 60 for at in edges]}"


async def _scrape(target):
    try:
        async with aiohttp.request(
            "GET", f"http://{target.address}{target.path}", headers=BEARER, raise_for_status=True
        ) as response:
            return [("up", "", "1"), *_SAMPLE.findall(await response.text())]
    except aiohttp.ClientError:
        return [("up", "", "0")]


def _series(name, *written, **labels):
    pairs = (*filter(None, written), *(f'{label}="{value}"' for label, value in labels.items() if value))
    return name + "{" + ",".join(pairs) + "}"
