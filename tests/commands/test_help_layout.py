"""The layout of `--help` and the suggestions for mistyped subcommands, in both programs."""

import subprocess
import sys

import pytest


def _run(package: str, *words: str) -> subprocess.CompletedProcess[str]:
    program = f"import sys; from {package}.cli import main; sys.exit(main(sys.argv[1:]))"
    return subprocess.run(
        [sys.executable, "-c", program, *words], capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.ci_rows("rmb_peer")
@pytest.mark.slow
@pytest.mark.parametrize("package", ["rmb_peer", "relay"])
def test_help_lists_subcommands_before_grouped_flags(package: str) -> None:
    """No flag of the program precedes the subcommands, and `--redis` is under its heading."""
    text = _run(package, "--help").stdout
    assert text.index("check-config") < text.index("--config")
    assert "--redis URL" in text.partition("\nRedis:\n")[2].partition("\n\n")[0]


@pytest.mark.ci_rows("rmb_peer-stauts-status")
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


@pytest.mark.ci_rows("rmb_peer---config X status-True")
@pytest.mark.slow
@pytest.mark.parametrize(
    ("package", "words", "has_hint"),
    [
        ("rmb_peer", "--config X status", True),
        ("rmb_peer", "app --config X add shop", True),
        ("relay", "--data X invite --for a", True),
        ("relay", "partner --data X list", True),
        ("rmb_peer.px", "a.json send hello", True),
        ("rmb_peer", "--config X --bogus", False),
    ],
)
def test_subcommand_after_a_flag_gets_a_hint(package: str, words: str, has_hint: bool) -> None:
    result = _run(package, *words.split())
    assert (result.returncode, "write the command first" in result.stderr) == (2, has_hint)


@pytest.mark.release
@pytest.mark.parametrize(("domains", "warns"), [("a.example status", True), ("status", False)])
def test_relay_warns_of_a_subcommand_that_it_takes_for_a_domain(domains: str, warns: bool) -> None:
    result = _run("relay", "--listen", "127.0.0.1:0", "--data", "/dev/null/data", "--domain", *domains.split())
    assert (result.returncode, "`status` is taken as a name" in result.stderr) == (1, warns)
