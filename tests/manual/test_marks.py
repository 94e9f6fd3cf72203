"""No example is left out: it runs, or it has a reason and is parsed. No table here has a stale row."""

import re
import shlex
import subprocess
from importlib.util import find_spec

import pytest
import yaml

from tests.manual import runner
from tests.manual.examples import HELP_MARKS, HELPS, PARTS, REASONS, TUTORIAL, all_examples, in_help, in_page
from tests.manual.placeholders import PLACEHOLDERS, substitute
from tests.manual.situations import SITUATIONS
from tests.support.command_lines import MODULES, check_command_line

pytestmark = pytest.mark.slow


def running():
    return [example for example in all_examples() if not example.reason and example.source != TUTORIAL]


def test_every_example_without_a_mark_can_be_run():
    assert [example for example in running() if example.language not in runner.LANGUAGES] == []
    assert {example.source for example in running()} <= {source for part in PARTS.values() for source in part}


def test_an_example_with_a_mark_is_parsed():
    """Not the files of Caddy and nginx. tests/test_helm.py also gives the chart's values to Helm.

    tests/workers runs the JavaScript, and tests/frameworks the Python.
    """
    marked = [example for example in all_examples() if example.reason]
    assert {example.language for example in marked} <= {"sh", "yaml", "js", "python", "caddyfile", "nginx"}
    for example in marked:
        if example.language == "yaml":
            assert isinstance(yaml.safe_load(example.code), dict)
        elif example.language == "python":
            assert example.reason == "copy of an example"
        elif example.language == "sh":
            subprocess.run(["bash", "-n", "-c", example.code], check=True)
            for command in re.sub(r'"\$\(command -v (\S+)\)"', r"\1", example.code).split(" && "):
                words = shlex.split(command.removeprefix("sudo ").removeprefix(".venv/bin/"))
                if words[0] in MODULES:
                    check_command_line(words)
                elif words[:2] == ["python", "-m"]:
                    assert find_spec(words[2]), example


def test_every_row_of_the_tables_is_used():
    assert set(HELP_MARKS) <= set(HELPS)
    assert set(REASONS) == {example.reason for example in all_examples()} - {None}
    patterns = [*PLACEHOLDERS, *runner.KEEPS_RUNNING, *runner.EXIT_CODES, *runner.PRINTS]
    assert [pattern for pattern in patterns if not any(re.search(pattern, one.code) for one in running())] == []
    assert [one.prepare.__name__ for one in SITUATIONS if not any(map(one.applies, running()))] == []


def test_every_subcommand_shows_examples():
    """If a help text changes its layout, its examples must still be found."""
    assert set(HELPS) - {example.source for example in all_examples()} == set()


@pytest.mark.parametrize(
    ("page", "error"),
    [
        ("```\nrmb-peer status\n```\n", "no language"),
        ("1. Run:\n\n   ~~~\n   rmb-peer status\n   ~~~\n", "no language"),
        ("```text\n$ rmb-peer status\n```\n", "is `sh` or `console`"),
        ("```console\nrmb-peer status\n```\n", "no command"),
        ("<!-- not run: AWS -->\n```sh\nrmb-peer status\n```\n", "applies to none"),
        ("<!-- not run: too hard -->\n```sh\nrmb-peer status\n```\n", "not in REASONS"),
        ("<!-- not run: AWS -->\nSome text.\n", "has no block"),
    ],
)
def test_what_would_hide_an_example_fails(page, error):
    with pytest.raises(AssertionError, match=error):
        in_page("page.md", page)


def test_a_mark_covers_only_the_lines_that_need_it():
    found = in_page("page.md", "<!-- not run: AWS -->\n```sh\n# first\naws s3 ls\nrmb-peer status   # then\n```\n")
    assert [(one.code, one.reason) for one in found] == [("aws s3 ls", "AWS"), ("rmb-peer status", None)]


def test_a_line_that_ends_with_and_continues():
    assert [one.code for one in in_page("page.md", "```sh\na &&\nb\nc\n```\n")] == ["a && b", "c"]


def test_explanations_in_a_help_text_are_not_commands():
    text = "examples:\n  px a  --b   beside\n\n  px c\n      below\n\nexit codes:\n  0  success\n"
    assert in_help(text) == ["px a  --b", "px c"]


@pytest.mark.parametrize("line", ["curl https://downloads.rmb.io/x", "rmb-peer --relay wss://198.51.100.1"])
def test_another_host_is_rejected(line):
    with pytest.raises(AssertionError, match="needs a row"):
        substitute(line, {})
