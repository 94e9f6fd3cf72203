"""`--redis-replicas` reaches the Redis URL of every program."""

from pathlib import Path

import pytest

from relay.settings.flags import parse_arguments
from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.commands.shared.command_line import add_redis_flag, make_parser
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.sdk.site_redis import site_redis

URL = "redis://store:6379"


def test_gateway() -> None:
    assert config_of([("file", {"redis": URL, "redis-replicas": 2})]).redis == f"{URL}?replicas=2"
    assert config_of([("file", {"redis": URL})]).redis == URL
    with pytest.raises(BadRequest, match="file: the embedded Redis has no replicas"):
        config_of([("file", {"redis": "embedded", "redis-replicas": 1})])
    with pytest.raises(BadRequest, match="file: the number of replicas"):
        config_of([("file", {"redis": f"{URL}?replicas=all"})])


def test_relay() -> None:
    assert parse_arguments(["--redis", URL, "--redis-replicas", "1"]).redis_url == f"{URL}?replicas=1"
    cluster = parse_arguments(["--redis-cluster", f"{URL},redis://other", "--redis-replicas", "1"]).redis_cluster
    assert cluster == (f"{URL}?replicas=1", "redis://other?replicas=1")
    with pytest.raises(SystemExit):
        parse_arguments(["--redis-replicas", "1"])


def test_bridge() -> None:
    subjects = {"subjects": [{"subject": "plant.>", "stream": "PLANT", "readers": [7]}]}
    values = {"redis": URL, "redis-replicas": 1, "bridge": {"publish": subjects}}
    assert toml_settings.read(values).redis == f"{URL}?replicas=1"


def test_programs_follow_the_flag_then_the_variable_then_the_site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = tmp_path / "site.toml"
    site.write_text(f'redis = "{URL}"\nredis-replicas = 1\n')
    assert site_redis(config=site) == f"{URL}?replicas=1"
    assert site_redis("redis://other", site) == "redis://other"

    monkeypatch.setenv("RMB_REDIS_REPLICAS", "2")
    assert site_redis(config=site) == site_redis(URL) == f"{URL}?replicas=2"

    monkeypatch.setattr("rmb_peer.commands.shared.command_line.check_site_database", lambda *_: None)  # no such host
    parser = make_parser("program", "", "")
    add_redis_flag(parser, replicas=True)
    url = parser.parse_args(["--config", str(site), "--redis-replicas", "0"]).redis
    assert url == site_redis(url) == f"{URL}?replicas=0"
