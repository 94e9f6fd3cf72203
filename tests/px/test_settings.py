"""The configuration file of px, as it is, and what is wrong with others."""

import json

import pytest

from rmb_peer.px.commands.bootstrap import make_cluster
from rmb_peer.px.settings import Peer, SettingsError, read_settings
from rmb_peer.px.storage.writer import Journal

ORIGINAL = {
    "me": {
        "id": "alpha",
        "addr": "127.0.0.1:7401",
        "tls_config_info": {"cert_path": "alpha.pem", "key_path": "alpha.key", "ca_cert_path": "root.pem"},
    },
    "retry_delay": 500,
    "servers": [{"addr": "127.0.0.1:7402", "server_name": "beta"}],
    "something": "else",
}


def test_a_file_of_the_original_works(tmp_path) -> None:
    """Unknown keys are ignored, paths count from its folder."""
    path = tmp_path / "alpha.json"
    path.write_text(json.dumps(ORIGINAL))
    settings = read_settings(path)
    assert settings.peers == (Peer("beta", "127.0.0.1", 7402),)
    assert (settings.retry_s, settings.roots, settings.data) == (0.5, tmp_path / "root.pem", tmp_path / "alpha.data")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"me": None}, "me is missing"),
        ({"me": "alpha"}, 'me must be {"id": "alpha", …}, not "alpha"'),
        ({"retry_delay": -1}, "retry_delay must be a number from 0"),
        ({"retry_delay": True}, "retry_delay must be a number from 0"),
        ({"servers": [{"addr": "beta", "server_name": "beta"}]}, r"servers\[0\].addr : invalid address 'beta'"),
        ({"servers": [{"addr": "b:1", "server_name": "alpha"}]}, "names a member twice"),
        ({"log": {"fromat": "json"}}, "log.fromat is not a setting; did you mean format?"),
        ({"log": {"in": ["lines"]}}, 'log.in must be "-" or "fifo:PATH"'),
        ({"log": {"carrier": "pigeon"}}, "log.carrier must be one of quic, tcp"),
    ],
)
def test_errors_name_the_key(tmp_path, change, why) -> None:
    """And say what to write."""
    path = tmp_path / "alpha.json"
    path.write_text(json.dumps(ORIGINAL | change))
    with pytest.raises(SettingsError, match=why):
        read_settings(path)


def test_what_is_made_can_be_read(tmp_path) -> None:
    """By the program that makes it."""
    [config, _] = make_cluster(tmp_path / "new", ["alpha=10.0.0.1:7401", "beta=[::1]:7401"])
    settings = read_settings(config)
    assert settings.certificate.exists()
    assert settings.peers == (Peer("beta", "::1", 7401),)


def written(directory, **changes):
    directory.mkdir(exist_ok=True)
    known = {key: value for key, value in ORIGINAL.items() if key != "something"}
    (path := directory / "alpha.json").write_text(json.dumps(known | {"_note": "a comment"} | changes))
    return path


@pytest.mark.parametrize("value", [True, False])
def test_a_retired_key_is_dropped(tmp_path, value) -> None:
    settings = read_settings(written(tmp_path, log={"wait_for_reader": value}))
    [warning] = settings.retired
    assert "read the output while the member runs" in warning and settings.warnings == ()


def test_a_tilde_is_the_home_directory(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(home := tmp_path / "home"))
    me = ORIGINAL["me"] | {"tls_config_info": {"cert_path": "~/c", "key_path": "~/k", "ca_cert_path": "~/r"}}
    log = {"data": "~/d", "socket": "~/s", "in": ["fifo:~/i"], "out": "file:~/o"}
    one = read_settings(written(tmp_path, me=me, log=log))
    paths = (one.certificate, one.key, one.roots, one.data, one.socket, *one.inputs, one.output)
    assert ([str(path) for path in paths], one.warnings) == ([f"{home}/{name}" for name in "ckrdsio"], ())


@pytest.mark.parametrize(
    ("data", "journals", "chosen", "warning"),
    [
        ("data", {"etc/data": "alpha"}, "etc/data", ""),
        ("data", {"etc/data": "alpha", "cwd/data": "beta"}, "etc/data", ""),
        ("data", {"cwd/data": "alpha"}, "cwd/data", "absolute path"),
        ("data", {"cwd/data": "alpha", "etc/data": "alpha"}, "cwd/data", "has one too"),
        ("data", {}, "cwd/data", "absolute path"),
        ("other", {}, "etc/other", ""),
        ("~/data", {"etc/~/data": "alpha"}, "etc/~/data", "absolute path"),
    ],
)
def test_an_existing_journal_is_found(tmp_path, monkeypatch, data, journals, chosen, warning) -> None:
    """The working directory has a directory `data` in every case."""
    (tmp_path / "cwd/data").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "cwd")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    for place, name in journals.items():
        Journal(tmp_path / place, name).close()
    settings = read_settings(written(tmp_path / "etc", log={"data": data}))
    assert settings.data.absolute() == tmp_path / chosen
    assert [warning in text for text in settings.warnings] == [True] * bool(warning)


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"logs": {}}, "'logs', which is ignored; did you mean log?"),
        ({"LOG": {}}, "did you mean log?"),
        ({"data": "x"}, "did you mean log.data?"),
        ({"servers": [{"addr": "b:1", "server_name": "b", "raeder": True}]}, "did you mean reader?"),
        ({"servers": [{"addr": "b:1", "server_name": "beta "}]}, "'beta ' does not fit a certificate"),
        ({"servers": [{"addr": "b:1", "server_name": "Alpha"}]}, "only in case"),
        ({"servers": [{"addr": "0.0.0.0:1", "server_name": "b"}]}, "wildcard address"),
    ],
)
def test_probable_mistakes_are_warnings(tmp_path, change, why) -> None:
    [warning] = read_settings(written(tmp_path, **change)).warnings
    assert why in warning
