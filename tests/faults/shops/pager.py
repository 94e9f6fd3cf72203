"""Prometheus with the shipped rules, set up as in docs/operations/monitoring.md."""

import json
import re
from urllib.parse import urlencode

from tests.faults.shops.checker import Page
from tests.support.processes import ROOT
from tests.support.status_token import TOKEN_FILE

WAKE_S = 120
"""The `for` of the shipped rules that wake an operator."""

_PORT = 9090
_INTERVAL_S = 2
_UNITS_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def scaled_rules(speedup):
    """Return the shipped rules with each `for` divided by `speedup`."""
    shipped = (ROOT / "deploy/prometheus/alerts.yml").read_text()
    return re.sub(r"(?m)(?<= for: )(\d+)(\w)$", lambda span: f"{int(span[1]) * _UNITS_S[span[2]] // speedup}s", shipped)


def target(address, machine, **labels):
    return {"targets": [address], "labels": {"machine": machine, **labels}}


class Pager:
    def __init__(self, world):
        self._world = world

    def start(self, rules, relays, others):
        token = {"credentials_file": str(TOKEN_FILE)}
        jobs = [
            {"job_name": "rmb-relays", "static_configs": relays},
            {
                "job_name": "rmb-sites",
                "static_configs": relays,
                "metrics_path": "/metrics/sites",
                "authorization": token,
            },
            {"job_name": "rmb-programs", "static_configs": others},
        ]
        intervals = dict.fromkeys(("scrape_interval", "evaluation_interval"), f"{_INTERVAL_S}s")
        settings = {"global": intervals, "rule_files": ["alerts.yml"], "scrape_configs": jobs}
        folder = self._world.folder / "pager"
        folder.mkdir()
        (folder / "alerts.yml").write_text(rules)
        (folder / "prometheus.yml").write_text(json.dumps(settings))
        command = (
            f"prometheus --config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address=127.0.0.1:{_PORT}"
        )
        self._world.start("pager", "prometheus", command, "Server is ready")

    def query(self, expression):
        path = "/api/v1/query?" + urlencode({"query": expression})
        return self._world.http("pager", path, port=_PORT)["data"]["result"]

    def pages(self, state="firing"):
        """Return each time that an alert with the level `wake` has entered this state."""
        pages = []
        for series in self.query(f'ALERTS{{level="wake", alertstate="{state}"}}[1d]'):
            labels, last = series["metric"], 0
            for time, _ in series["values"]:
                if time - last > 5 * _INTERVAL_S:
                    site = labels.get("site") or labels["machine"]
                    pages.append(Page(labels.get("code", labels["alertname"]), site, time))
                last = time
        return pages
