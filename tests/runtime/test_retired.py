"""Settings files and command lines with settings that a release has deleted."""

import pytest

from rmb_peer.cli import main
from rmb_peer.commands.tunnelling.entries import read_entries
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.gateway.configuration.settings import SETTINGS
from rmb_peer.protocol.errors import BadRequest
from rmb_peer.runtime.configuration.retired import RETIRED, migrated, retired_flag
from tests.support.processes import run_here

TABLE = '[[serve]]\ncommand = "greet"\nallow = ["*"]\nprogram = "true"\n'


@pytest.fixture
def file(tmp_path):
    return tmp_path / "gateway.toml"


def test_no_retired_setting_still_exists():
    assert {name.replace("-", "_") for name, one in RETIRED.items() if one.in_files}.isdisjoint(SETTINGS)


@pytest.mark.parametrize("value", ["true", '"Yes"', '""'])
def test_the_safe_value_is_dropped_with_one_line_and_the_file_stays(file, capsys, value):
    file.write_text(text := f"Keep_Children = {value}\nkeep-copies = {value}\n{TABLE}keep-children = {value}\n")
    assert main(["check-config", "--config", str(file)]) == 0
    notes = [line for line in capsys.readouterr().err.splitlines() if "keep-" in line]
    assert len(notes) == 1 and notes[0].endswith("keep-children, keep-copies")
    assert load_site(file).relay
    assert [entry.name for entry in read_entries(file)] == ["serve greet"]
    assert file.read_text() == text


@pytest.mark.parametrize(
    "text", ["keep-children = false", 'keep-children = "perhaps"', f"{TABLE}keep-children = false"]
)
@pytest.mark.parametrize("command", ["run", "check-config", "tunnels", "bridge"])
async def test_another_value_stops_the_start_and_names_the_step(file, command, text):
    file.write_text(text)
    ended = await run_here(main, command, "--config", str(file))
    assert ended.code == 2
    assert RETIRED["keep-children"].step in ended.err


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("keep-copies", ["--keep-copies"]),
        ("keep-copies", ["check-config", "--no-keep-copies"]),
        ("keep-children", ["serve", "x", "--keep-children", "--", "true"]),
        ("pass-redirects", ["serve", "x", "--http", "http://localhost", "--pass-redirects"]),
        ("trailing-slash", ["serve", "x", "--http", "http://localhost", "--trailing-slash"]),
        ("no-stream-status", ["serve", "x", "--http", "http://localhost", "--no-stream-status", "413"]),
        ("skip-outdated", ["dead", "retry", "--all", "--skip-outdated"]),
    ],
)
def test_a_retired_flag_is_an_error_with_the_step(capsys, name, words):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert RETIRED[name].step in capsys.readouterr().err


@pytest.mark.parametrize(
    ("key", "harmless", "other"),
    [("pass-redirects", "false", "true"), ("trailing-slash", '"no"', "true"), ("no-stream-status", "502", "413")],
)
def test_a_table_with_a_retired_http_key(file, key, harmless, other):
    table = '[[serve]]\ncommand = "web"\nallow = []\nhttp = "http://localhost"\nno-trailing-slash = true\n'
    file.write_text(f"{table}{key} = {harmless}")
    assert read_entries(file)[0].arguments.no_trailing_slash
    file.write_text(f"{table}{key} = {other}")
    with pytest.raises(BadRequest, match=RETIRED[key].step):
        read_entries(file)


@pytest.mark.parametrize("value", ["5min", 300, 0])
def test_every_cancel_wait_is_dropped(value):
    assert migrated({"cancel-wait": value}, "gateway.toml") == ({}, ["cancel-wait"])


def test_a_misplaced_flag_that_still_exists_is_not_called_retired():
    assert retired_flag(["--no-trailing-slash"]) is None


def test_a_site_or_group_may_have_the_name_of_a_retired_setting():
    document = {"names": {"keep-copies": 7}, "group": {"keep-children": [7]}}
    assert migrated(document, "file") == (document, [])
