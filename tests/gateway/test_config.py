"""Settings: flag over environment over file over default, and clear words for what cannot be."""

from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmb_peer.gateway.configuration.config import GatewayConfig, config_of
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.site_files import read_config_file
from tests.support.toml_values import ANY_VALUE


def test_a_later_source_wins() -> None:
    """Names may be written as flags or as fields."""
    file = {"key-type": "ED25519", "redis": "redis://a", "data": "x"}
    config = config_of([("file", file), ("arguments", {"redis": "redis://b", "relay": ["ws://r:1"]})])
    assert (config.key_type, config.redis, config.data, config.relay) == (
        "ed25519",
        "redis://b",
        Path("x"),
        ("ws://r:1",),
    )
    assert config.check() is config


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"relays": []}, "unknown setting 'relays'; known are "),
        ({"relay": 5}, "relay must be a URL or a list of URLs"),
        ({"relay": []}, "the number of relays should not exceed 4"),
        ({"relay": [f"ws://r{n}" for n in range(5)]}, "the number of relays should not exceed 4"),
        ({"relay": "http://x"}, "'http://x' is not a relay URL"),
        ({"relay": ["ws://r", "ws://r"]}, "a relay is listed twice"),
        ({"key-type": "rsa"}, "key-type must be one of sr25519, ed25519, not 'rsa'"),
        ({"redis": "localhost"}, "redis must be redis://"),
        ({"redis": 5}, "redis must be a string"),
        ({"debug": "x"}, "debug must be a number"),
        ({"debug": True}, "debug must be a number"),
        ({"workers": -1}, "workers must be a number, 0 or more"),
        ({"workers": 65}, "workers must be at most 64, not 65"),
        ({"no-update": 1}, "no-update must be true or false"),
        ({"data": 1}, "data must be a path"),
        ({"log-format": "xml"}, "log-format must be one of auto, json, text, not 'xml'"),
        ({"message-bytes-max": 0}, "message-bytes-max is a number of bytes, at least 128"),
        ({"message-bytes-max": 16}, "message-bytes-max is a number of bytes, at least 128"),
        ({"http": "localhost"}, "http must be HOST:PORT or PORT, not 'localhost'"),
        ({"http": True}, "http must be HOST:PORT or PORT"),
    ],
)
def test_what_cannot_be_is_named(settings: dict[str, Any], text: str) -> None:
    """The error names the setting and what it should be."""
    with pytest.raises(BadRequest) as caught:
        config_of([("file", settings)]).check()
    assert text in str(caught.value)


AS_PEOPLE_WRITE = """
Key-Type = " 'ED25519' "
relay = "https://a.example.org, b.example.org; 'ws://c:1'"
redis = '"redis://:a,b@h"'
registry = ""
substrate = ["", "wss://n1 wss://n2"]
no_update = "Yes"
http = 9100
workers = "2"
log-format = "JSON"
journal-age = ""
relay-ticket-file = "~/tickets"
"""


def test_a_file_as_people_write_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Quotes, blanks, letter case, numbers as text, lists in one text, names for URLs, and what is left empty."""
    monkeypatch.setenv("HOME", "/home/me")
    path = tmp_path / "gateway.toml"
    path.write_bytes(b"\xef\xbb\xbf" + AS_PEOPLE_WRITE.replace("\n", "\r\n").encode())
    assert config_of([("file", read_config_file(path))]) == GatewayConfig(
        key_type="ed25519",
        relay=("wss://a.example.org", "wss://b.example.org", "ws://c:1"),
        redis="redis://:a,b@h",
        substrate=("wss://n1", "wss://n2"),
        no_update=True,
        http="9100",
        workers=2,
        log_format="json",
        relay_ticket_file=Path("/home/me/tickets"),
    )


def test_an_empty_folder_is_the_current_one() -> None:
    """What is stored there stays in use."""
    assert config_of([("file", {"data": ""})]).data == Path()


def test_the_place_of_a_mistake() -> None:
    """That of the layer which holds; what a later one replaces is no mistake."""
    layers: list[tuple[str, dict[str, Any]]] = [("gateway.toml", {"redis": "x", "workers": 65}), ("arguments", {})]
    with pytest.raises(BadRequest, match=r"^gateway\.toml: workers must be at most 64"):
        config_of([*layers, ("environment", {"redis": "redis://a"})])
    assert config_of([*layers, ("arguments", {"redis": "embedded", "workers": 1})]).workers == 1


def test_the_store_that_is_started_here_may_have_no_port() -> None:
    """Then other users of the machine cannot reach it. That is the default."""
    ports = [
        config_of([("arguments", {"redis": text})]).embedded_port
        for text in ("embedded:socket", "embedded", "embedded:7")
    ]
    assert ports == [None, None, 7]


def test_config_file(tmp_path: Path) -> None:
    """TOML with the names of the flags."""
    path = tmp_path / "gateway.toml"
    path.write_text('key-type = "ed25519"\nrelay = ["wss://a.example.org", "wss://b.example.org"]\nno-update = true\n')
    config = config_of([(str(path), read_config_file(path))]).check()
    assert config.relay_names == {"a.example.org", "b.example.org"}
    assert config.no_update


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"key-type = ", "is not TOML"),
        (b"\xff", "is not TOML"),
        (b'mnemonic = "x"', "put the mnemonic into a file of its own"),
        (b"#" * (1024 * 1024 + 1), "is larger than"),
        (None, "cannot read the configuration"),
    ],
)
def test_broken_config_files(tmp_path: Path, content: bytes | None, text: str) -> None:
    """Whatever is wrong with the file is said in one line."""
    path = tmp_path / "gateway.toml"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(BadRequest, match=text):
        read_config_file(path)


def test_relay_names_are_a_set_in_lower_case() -> None:
    """What goes into our record: host and port unless it is the scheme's own (C 20)."""
    config = GatewayConfig(relay=("wss://Relay.Example.org:443", "ws://localhost:4001", "wss://a.example.org:8443"))
    assert config.relay_names == {"relay.example.org", "localhost:4001", "a.example.org:8443"}


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from([field.name for field in fields(GatewayConfig)]), ANY_VALUE, max_size=4))
def test_any_settings(settings: dict[str, Any]) -> None:
    """They are a configuration, which read again is the same, or the reason names the layer."""
    try:
        config = config_of([("file", settings)])
    except BadRequest as error:
        assert str(error).startswith("file: ")
        return
    assert config_of([("file", asdict(config))]) == config


def test_a_site_in_the_default_subdirectory_is_suggested(tmp_path: Path) -> None:
    (site := tmp_path / "rmb-gateway").mkdir()
    with pytest.raises(BadRequest, match=r"directory$"):
        read_config_file(tmp_path)
    (site / "gateway.toml").touch()
    with pytest.raises(BadRequest, match=r"did you mean .*/rmb-gateway\?"):
        read_config_file(tmp_path)
