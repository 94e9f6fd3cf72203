"""What users see when they type something else."""

import pytest

from rmb_peer.px.cli import main


def test_help_and_usage(capsys) -> None:
    """Every command is named in the help, and each has its own usage."""
    assert main(["--help"]) == 0
    text = capsys.readouterr().out
    for command in (
        "send",
        "tail",
        "status",
        "members",
        "backup",
        "restore",
        "recover",
        "check",
        "check-config",
        "certs",
        "dev",
    ):
        assert f"px {command}" in text
        with pytest.raises(SystemExit):
            main([command, "--help"])
        assert capsys.readouterr().out.startswith(f"usage: px {command} ")
    assert main([]) == 2


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["nofile.json"], "px: nofile.json: No such file"),
        (["status", "nofile.json"], "px: nofile.json: No such file"),
        (["certs", "new", "folder"], "px: specify the members"),
        (["members", "c.json", "replace", "a"], "px: replace takes two names"),
    ],
)
def test_mistakes_are_told_in_a_sentence(arguments, why, capsys, tmp_path, monkeypatch) -> None:
    """Exit code 2, and no traceback."""
    monkeypatch.chdir(tmp_path)
    assert main(arguments) == 2
    assert capsys.readouterr().err.startswith(why)
