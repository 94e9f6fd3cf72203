"""What a gateway and a bridge do in a named network if their file sets nothing."""

import pytest

from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.cli import main
from rmb_peer.gateway.configuration.config import config_of
from tests.gateway.test_network_groups import REGISTRY

NETWORK = {"registry": REGISTRY}


@pytest.mark.parametrize(
    ("settings", "least"),
    [
        (NETWORK, 2),
        (NETWORK | {"legacy-twins": []}, 2),
        (NETWORK | {"least-format": 1}, 1),
        (NETWORK | {"most-format": 1}, 1),
        (NETWORK | {"legacy-twins": [7]}, 1),
        (NETWORK | {"legacy-twins": [7], "least-format": 2}, 2),
        ({}, 1),
        ({"least-format": 2}, 2),
    ],
)
def test_a_network_has_no_format_1_unless_a_setting_asks_for_it(settings, least):
    assert config_of([("file", settings)]).lowest_format == least
    assert toml_settings.read(settings).least_format == least


def test_check_config_prints_the_format_that_is_in_effect(tmp_path, capsys):
    (file := tmp_path / "gateway.toml").write_text(f'registry = "{REGISTRY}"')
    assert main(["check-config", "--config", str(file)]) == 0
    assert "least-format = 2  # default" in capsys.readouterr().out.splitlines()


@pytest.mark.parametrize(
    ("settings", "reports"), [(NETWORK, True), (NETWORK | {"report-problems": False}, False), ({}, False)]
)
def test_only_a_network_gets_the_problems(settings, reports):
    assert config_of([("file", settings)]).reports_problems is reports
