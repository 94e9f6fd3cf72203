"""The manual's tables of settings agree with the source: writing a documented default changes nothing."""

import copy
import json
import re
import tomllib
from contextlib import suppress

import pytest
import yaml
from nats.aio.client import DEFAULT_INBOX_PREFIX
from nats.js.api import DEFAULT_PREFIX

from relay.commands import check_config as relay_check
from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.bridges.configuration.fields import Fields
from rmb_peer.commands import check_config as gateway_check
from rmb_peer.px.settings import LOG_KEYS, read_settings
from tests.support.processes import ROOT

LITERAL = re.compile(r"`([^`]+)`|(\d+(?: [KMG]iB| s)?)(?: \(.*\))?")
BRIDGE = """
[[bridge.publish.subjects]]
subject = "a.>"
stream = "A"
[[bridge.subscribe.subjects]]
twin = 2
subject = "b.>"
stream = "B"
[[bridge.publish.buckets]]
bucket = "ours"
[[bridge.subscribe.buckets]]
twin = 2
bucket = "theirs"
[bridge.nats]
[bridge.s3]
"""


def page(name):
    return (ROOT / f"docs/reference/{name}.md").read_text()


def defaults(text, pattern):
    """The default of each setting in the rows of `text`, as written. A row has one for all settings, or one each."""
    found = {}
    for first, second in re.findall(r"(?m)^\| (`[^|]*)\|([^|]*)\|", text):
        names = re.findall(pattern, first)
        cells = re.sub(", at most .*", "", second.strip()).split(", ")
        found |= dict(zip(names, cells if len(cells) == len(names) else [second.strip()] * len(names), strict=True))
    return found


def literals(cells):
    """The defaults that are values, and not descriptions."""
    matches = {name: LITERAL.fullmatch(cell) for name, cell in cells.items()}
    return {name: match[1] or match[2] for name, match in matches.items() if match}


def typed(text):
    with suppress(ValueError):
        return json.loads(text)
    return text


@pytest.mark.parametrize(
    ("name", "main", "flags", "set_later"),
    [
        (
            "gateway",
            gateway_check.main,
            ["--mnemonic", "0x" + "11" * 32],
            {"durable-bytes-max", "dead-bytes", "order-groups"},
        ),
        ("relay", relay_check.main, [], {"registry", "safe-defaults"}),
    ],
)
def test_the_defaults_of_flags(name, main, flags, set_later, tmp_path, monkeypatch, capsys):
    """`check-config` prints no default for the settings in `set_later`. `test_readme.py` compares the names."""

    def effective(*more):
        assert main([*flags, *more]) == 0
        return tomllib.loads(capsys.readouterr().out)

    monkeypatch.chdir(tmp_path)
    actual = effective()
    cells = defaults(page(f"{name}-settings"), r"`--(?!no-report|no-safe)([a-z-]+)")
    cells = {key: cell for key, cell in cells.items() if key not in set_later}
    values = literals(cells)
    written = effective(*(f"--{key}={value}" for key, value in values.items()))
    assert {key: written[key] for key in values} == {key: actual.get(key) for key in values}
    switches = {key: cell == "on" for key, cell in cells.items() if cell in ("on", "off")}
    assert switches == {key: bool(actual.get(key)) for key in switches}
    undocumented = {key for key, value in actual.items() if value} - values.keys() - switches.keys()
    assert undocumented <= {"mnemonic", "redis-fsync", "log-format"}  # the relay's page refers to the gateway's


def bridge_sections():
    """The section of the page for each table of the file."""
    sections = page("bridge-settings").split("\n## ")[1:]
    return {re.search(r"`\[+(bridge[\w.]*)\]", section)[1]: section for section in sections}


def test_the_keys_of_a_bridge(monkeypatch):
    asked = {}

    def recording(method):
        def record(self, name, *more):
            table, _, key = re.sub(r"\[\d+\]", "", self._place_of(name)).rpartition(".")
            asked.setdefault(table, set()).add(key)
            return method(self, name, *more)

        return record

    for method in ("_take", "__contains__"):
        monkeypatch.setattr(Fields, method, recording(getattr(Fields, method)))
    toml_settings.read(tomllib.loads(BRIDGE))
    asked["bridge"] -= {"nats", "s3", "publish", "subscribe"}
    documented = {
        table: set(defaults(section, r"`([a-z-]+)`") or re.findall(r"`([a-z-]+)`", section))
        for table, section in bridge_sections().items()
    }
    assert documented == {key: asked[key] for key in asked.keys() - {"", "bridge.publish", "bridge.subscribe"}}


def test_the_defaults_of_a_bridge():
    least = tomllib.loads(BRIDGE)
    of_the_library = {"api-prefix": DEFAULT_PREFIX, "inbox-prefix": DEFAULT_INBOX_PREFIX.decode()}
    least["bridge"]["nats"] |= of_the_library
    compared = []
    for place, section in bridge_sections().items():
        for key, value in literals(defaults(section, r"`([a-z-]+)`")).items():
            document = table = copy.deepcopy(least)
            for part in place.split("."):
                table = table[part]
            (table[0] if isinstance(table, list) else table)[key] = typed(value)
            assert toml_settings.read(document) == toml_settings.read(least), key
            compared.append(key)
    assert len(compared) > 15
    assert f'else `"{toml_settings.MAX_DELETE}"`' in page("bridge-settings")


def test_the_keys_and_defaults_of_px(tmp_path):
    def settings(log):
        tls = dict.fromkeys(("cert_path", "key_path", "ca_cert_path"), "px.json")
        me = {"id": "a", "addr": "127.0.0.1:7000", "tls_config_info": tls}
        file = tmp_path / "px.json"
        file.write_text(json.dumps({"me": me, "servers": [], "retry_delay": 100, "log": log}))
        return vars(read_settings(file))

    cells = defaults(page("px-settings"), r"`(\w+)`")
    assert cells.keys() == set(LOG_KEYS)
    values = literals(cells)
    assert cells.keys() - values.keys() == {"data", "socket"}
    assert settings({key: typed(value) for key, value in values.items()}) == settings({})


def test_the_helm_page_names_only_values_of_the_chart():
    values = yaml.safe_load((ROOT / "deploy/helm/rmb/values.yaml").read_text())
    named = re.findall(r"`(relay|valkey|gateway|bridge)\.(\w+)", page("helm"))
    assert named
    assert [(part, key) for part, key in named if key not in values[part]] == []
