"""Settings as a file that says the same, without secrets."""

import argparse
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest

from rmb_peer.runtime.configuration.settings import DEFAULT, Settings
from rmb_peer.runtime.configuration.shown_settings import lines_of, masked
from rmb_peer.store.url import public_url, split_primary


def test_lines() -> None:
    """Each setting that the parser has a flag for, with its origin."""
    parser = argparse.ArgumentParser()
    for flag in ("--config", "--data", "--listen", "--limit", "--api-token", "--rate", "--unused", "--flag-only"):
        parser.add_argument(flag)
    values = {"config": "x", "data": Path("/d"), "listen": ("::", 80), "limit": [1, 2], "api_token": "hidden"}
    origins = dict.fromkeys([*values, "rate"], "file") | {"unused": DEFAULT}
    lines = lines_of(parser, Settings(argparse.Namespace(**values, rate=None, unused=None), origins))
    assert lines[-1] == "# unused ="
    assert lines[0] == 'data = "/d"  # file'
    assert tomllib.loads("\n".join(lines)) == {
        "data": "/d",
        "listen": "[::]:80",
        "limit": [1, 2],
        "api-token": "***",
        "rate": "none",
    }


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("redis://h:1", "redis://h:1"),
        ("redis://:p@h:1/2", "redis://:***@h:1/2"),
        ("rediss://u:p:q@[::1]:1", "rediss://u:***@[::1]:1"),
        ("redis://h:1?password=p&db=2", "redis://h:1?password=***&db=2"),
        ("redis://:p#q/r?s@t@h", "redis://:***@h"),
        ("redis+sentinel://:p@a:1,b/m?sentinel_password=q", "redis+sentinel://:***@a:1,b/m?sentinel_password=***"),
        ("redis+sentinel://a:1/m?sentinel_password=q@r", "redis+sentinel://a:***@"),
        ("plain", "plain"),
    ],
)
def test_passwords_are_masked(text: str, shown: str) -> None:
    """Whatever they hold."""
    assert masked(text) == shown


@pytest.mark.parametrize(
    "url",
    [
        "redis://s3cret@h",
        "redis://s3cret:@h",
        "https://s3cret@h/registry/v1",
        "redis://h?password=a&s3cret",
        "redis://h?password=a&s3cret=b&db=1",
        "redis://h?password=a@s3cret",
        "redis://h?pasword=s3cret",
        "redis://h?db=1;password=s3cret",
        "redis://h?db=1?password=s3cret",
        "redis://h&password=s3cret",
        "redis://h/0&password=s3cret",
        "redis://h/0&password=a@s3cret",
        "redis://h/password=s3cret",
        "redis://h#password=s3cret",
        "unix:///a.sock&password=s3cret",
        "redis+sentinel://h/main&sentinel_password=s3cret",
        "redis+sentinel://h/main&sentinel_password=a@s3cret/b",
        "redis+sentinel://h/main;sentinel_password=s3cret",
        "redis+sentinel://h/main?sentinel-password=s3cret",
    ],
)
def test_a_mistyped_url_shows_no_password(url):
    """Nor does the password become a server's or primary's name, which connection errors quote."""
    assert "s3cret" not in masked(url) + public_url(url)
    with suppress(ValueError):
        assert "s3cret" not in repr(split_primary(url)[1])


def test_public_parts_of_a_url_are_shown():
    for url in ("rediss://h/1?ssl_ca_certs=/etc/ca.pem&replicas=1", "unix:///tmp/a@b.sock?db=2"):
        assert masked(url) == url
