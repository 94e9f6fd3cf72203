"""Settings files and command lines with settings that a release has deleted."""

import pytest

from rmb_peer.cli import main
from rmb_peer.commands.shared.bridge_file import BridgeFile
from rmb_peer.commands.tunnelling.entries import read_entries
from rmb_peer.gateway.configuration.config import load_site
from rmb_peer.gateway.configuration.settings import SETTINGS
from rmb_peer.runtime.configuration.retired import RETIRED, migrated, retired_warnings
from rmb_peer.runtime.configuration.site_files import log_retired

TABLE = '[[serve]]\ncommand = "greet"\nallow = ["*"]\nprogram = "true"\n'


@pytest.fixture
def file(tmp_path):
    return tmp_path / "gateway.toml"


def test_no_retired_setting_still_exists():
    assert {name.replace("-", "_") for name in RETIRED}.isdisjoint(SETTINGS)


@pytest.mark.parametrize("value", ["true", "false", '"perhaps"', '""', "413"])
def test_any_value_is_dropped_with_one_warning_and_the_file_stays(file, capsys, value):
    file.write_text(text := f"Keep_Children = {value}\nkeep-copies = {value}\n{TABLE}keep-children = {value}\n")
    assert main(["check-config", "--config", str(file)]) == 0
    children, copies = (line for line in capsys.readouterr().err.splitlines() if "keep-" in line)
    assert "warning" in children and children.endswith(RETIRED["keep-children"].step)
    assert copies.endswith(RETIRED["keep-copies"].step)
    assert load_site(file).relay
    assert [entry.name for entry in read_entries(file)] == ["serve greet"]
    assert file.read_text() == text


def test_a_bridge_opens_a_file_with_a_retired_key(file):
    file.write_text('keep-copies = false\n[bridge.nats]\nserver = "nats://localhost:4222"\n')
    assert BridgeFile(file).named.outline()[0].nats.servers == ("nats://localhost:4222",)


def test_a_starting_program_logs_the_warning(file, caplog):
    file.write_text("keep-copies = false")
    log_retired(file)
    [record] = caplog.records
    assert record.levelname == "WARNING" and RETIRED["keep-copies"].step in record.message


@pytest.mark.parametrize(("allow", "is_named"), [([], True), (["*"], False)])
def test_the_warning_names_the_empty_allow_of_saved_settings(allow, is_named):
    [warning] = retired_warnings({"keep-copies": False, "allow": allow})
    assert ("`allow = []` closes the site" in warning) == is_named
    assert retired_warnings({"allow": allow}) == []


@pytest.mark.parametrize("words", [["--keep-copies"], ["serve", "x", "--keep-children", "--", "true"]])
def test_the_flag_of_a_retired_setting_is_unknown(capsys, words):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    assert "unrecognized arguments: --keep-c" in capsys.readouterr().err


@pytest.mark.parametrize("line", ["pass-redirects = true", "trailing-slash = true", "no-stream-status = 413"])
def test_a_table_with_a_retired_http_key(file, line):
    table = '[[serve]]\ncommand = "web"\nallow = []\nhttp = "http://localhost"\nno-trailing-slash = true\n'
    file.write_text(table + line)
    assert read_entries(file)[0].arguments.no_trailing_slash


@pytest.mark.parametrize("name", RETIRED)
def test_every_retired_key_is_dropped(name):
    assert migrated({name: "5min", "debug": 1}) == {"debug": 1}
    assert retired_warnings({name: 0})[0].endswith(RETIRED[name].step)


def test_a_site_or_group_may_have_the_name_of_a_retired_setting():
    document = {"names": {"keep-copies": 7}, "group": {"keep-children": [7]}}
    assert migrated(document) == document
