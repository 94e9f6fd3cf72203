"""`--output` writes a new private file, and a redirection to a readable one gets a warning."""

import argparse
import sys
from contextlib import redirect_stdout

import pytest

from rmb_peer.cli import main
from rmb_peer.runtime.files.secret_output import add_output_flag, print_secret

SEED = "0x" + "11" * 32


@pytest.fixture
def public(tmp_path):
    """A directory whose mode lets all users enter."""
    tmp_path.chmod(0o755)
    return tmp_path


def output(path):
    parser = argparse.ArgumentParser()
    add_output_flag(parser, "the secret")
    return parser.parse_args(["--output", str(path)]).output


def test_the_file_is_private_and_nothing_is_printed(tmp_path, capsys):
    print_secret("tool", "secret", output(file := tmp_path / "new"))
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("secret\n", 0o600)
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("name", ["old", "link", "missing/new", "old/new", ".", "-"])
def test_an_unfit_file_is_wrong_usage(tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "old").write_text("kept")
    (tmp_path / "link").symlink_to("nowhere")
    with pytest.raises(SystemExit, match="2"):
        output(name)


def test_a_file_that_appears_after_the_check_is_kept(tmp_path, capsys):
    (file := output(tmp_path / "new")).write_text("kept")
    with pytest.raises(SystemExit, match="1"):
        print_secret("tool", "secret", file)
    assert file.read_text() == "kept" and "cannot write" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("mode", "is_secret", "warns"), [(0o644, True, True), (0o600, True, False), (0o644, False, False)]
)
def test_a_redirection_keeps_its_mode(public, capsys, mode, is_secret, warns):
    with (file := public / "file").open("w") as redirected, redirect_stdout(redirected):
        file.chmod(mode)
        print_secret("tool", "secret", None, is_secret=is_secret)
    assert (file.read_text(), file.stat().st_mode & 0o777) == ("secret\n", mode)
    assert ("other users can read" in capsys.readouterr().err) == warns


@pytest.mark.skipif(sys.platform != "linux", reason="the file is found by /proc")
def test_a_file_in_a_private_directory_gets_no_warning(public, capsys):
    public.chmod(0o700)
    with (file := public / "file").open("w") as redirected, redirect_stdout(redirected):
        file.chmod(0o644)
        print_secret("tool", "secret", None)
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("line", ["keys new", "keys new --json", "keys show --secret", "topic ticket news"])
def test_commands_warn_of_a_readable_file(public, capsys, monkeypatch, line):
    monkeypatch.setenv("RMB_MNEMONIC", SEED)
    with (file := public / "file").open("w") as redirected, redirect_stdout(redirected):
        file.chmod(0o644)
        assert main(line.split()) == 0
    assert "other users can read" in capsys.readouterr().err


def test_a_shown_secret_goes_only_to_the_file(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("RMB_MNEMONIC", SEED)
    assert main(["keys", "show", "--secret", "--output", str(file := tmp_path / "new")]) == 0
    assert SEED in file.read_text() and capsys.readouterr() == ("", "")
