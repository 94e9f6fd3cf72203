"""The layout of `--help` and the suggestions for mistyped subcommands, in both programs."""

import subprocess
import sys

import pytest


def _run(package: str, *words: str) -> subprocess.CompletedProcess[str]:
    program = f"import sys; from {package}.cli import main; sys.exit(main(sys.argv[1:]))"
    return subprocess.run(
        [sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.slow
@pytest.mark.parametrize("package", ["rmb_peer", "relay"])
def test_help_lists_subcommands_before_grouped_flags(package: str) -> None:
    """No flag of the program precedes the subcommands, and `--redis` is under its heading."""
    text = _run(package, "--help").stdout
    assert text.index("check-config") < text.index("--config")
    assert "--redis URL" in text.partition("\nRedis:\n")[2].partition("\n\n")[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("package", "words", "expected"),
    [
        ("rmb_peer", "stauts", "status"),
        ("rmb_peer", "twin craete", "create"),
        ("relay", "stauts", "status"),
        ("relay", "twins lsit", "list"),
        ("relay", "federation lsit", "list"),
    ],
)
def test_mistyped_subcommand_gets_a_suggestion(package: str, words: str, expected: str) -> None:
    """The closest subcommand is named in a usage error."""
    result = _run(package, *words.split())
    assert result.returncode == 2
    assert f"did you mean '{expected}'?" in result.stderr
