"""README and pages of docs/ keep their word: files exist, links lead somewhere, commands, flags and codes are real."""

import ast
import re
import shlex
import sqlite3
from contextlib import closing
from fnmatch import fnmatch
from importlib.util import find_spec

import pytest

from relay.monitoring.metrics import Metrics
from relay.monitoring.registry_copy import CopyState
from relay.network.peer_state import PeerReport
from relay.network.status import NetworkStatus
from rmb_peer.commands import COMMANDS
from rmb_peer.protocol import errors
from rmb_peer.queues import keys
from rmb_peer.sdk import Request
from tests.manual.examples import TUTORIAL, in_page
from tests.support.command_lines import PROGRAMS, check_command_line, flags_of, has_command
from tests.support.processes import ROOT

PAGES = {
    str(path.relative_to(ROOT)): path.read_text()
    for path in (ROOT / "README.md", ROOT / "SECURITY.md", *ROOT.glob("docs/**/*.md"))
}
LIBRARY_PAGES = sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("clients/*/README.md"))
README = PAGES["README.md"]
LINES_MAX = 170
WAY_IN = ("README.md", "docs/concepts.md", "docs/tutorial.md", "docs/operations/production-checklist.md")


def prose(text: str) -> str:
    """A page without its code blocks."""
    return re.sub(r"```.*?```", "", text, flags=re.S)


def anchors(text: str) -> set[str]:
    """What a link can name behind `#`."""
    headings = re.findall(r"(?m)^#+ (.*)$", prose(text))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


INLINE = [(page, code) for page, text in PAGES.items() for code in re.findall(r"`([^`\n]+)`", prose(text))]


def test_the_readme_stays_short() -> None:
    """What is longer belongs on a page of docs/."""
    assert len(README.splitlines()) <= LINES_MAX


@pytest.mark.parametrize("language_page", LIBRARY_PAGES)
def test_the_way_in_has_one_pair_of_sites(language_page: str) -> None:
    """A newcomer reads these pages, and the one for their language."""
    text = "\n".join((ROOT / page).read_text() for page in (*WAY_IN, language_page))
    assert re.findall(r"\b(?:ghent|lisbon|porto|faro|braga)\b", text) == []


def test_the_handler_that_is_safe_to_repeat_works_once() -> None:
    """Once for each sender, command and key, or else uid. A run that fails leaves no id behind."""
    [example] = in_page("docs/concepts.md", PAGES["docs/concepts.md"])
    names: dict = {}
    exec(example.code, names)
    with closing(sqlite3.connect(":memory:")) as db:

        def stock_after(source: str, uid: str, key: str | None = None, command: str = "sell") -> int:
            names["sell"](Request(source, command, b'"tea"', None, None, uid, 0, key=key), db)
            return db.execute("SELECT amount FROM stock").fetchone()[0]

        db.execute(re.search("CREATE TABLE .*", example.code)[0])
        with pytest.raises(sqlite3.OperationalError, match="stock"):
            stock_after("7", "a")
        db.execute("CREATE TABLE stock AS SELECT 'tea' AS article, 10 AS amount")
        runs = [("7", "a"), ("7", "a"), ("7", "b", "order-1"), ("7", "c", "order-1"), ("8", "d", "order-1")]
        assert [stock_after(*run) for run in runs] == [9, 9, 8, 8, 7]
        assert stock_after("7", "e", "order-1", "refund") == 6


def test_the_first_screen_has_exactly_two_commands() -> None:
    """Before anything else: one line that runs `dev`, one line that runs the tests."""
    first_screen = README.split("\n## ")[0]
    commands = re.findall(r"```sh\n(.*?)```", first_screen, re.S)
    assert [command.count("\n") for command in commands] == [1, 1]
    assert commands[0].strip().endswith(".venv/bin/pip install -q --prefer-binary . && .venv/bin/rmb-peer dev")
    assert commands[1].strip().endswith("install -q --prefer-binary -e '.[test]' && .venv/bin/python -m pytest -q")
    assert len(first_screen.splitlines()) < 40


def test_ci_runs_the_command_of_the_readme_last() -> None:
    """.ci/run installs as the README does, tries the lowest versions, and ends with the README's test command."""
    script = (ROOT / ".ci/run").read_text()
    assert "install -q --prefer-binary -e '.[test]'" in script
    assert script.strip().splitlines()[-1] == "python -m pytest -q || rerun_alone"
    for tool in ("ruff check .", "ruff format --check .", "mypy"):
        assert f"\n{tool}\n" in script
    assert "python .ci/lowest.py >" in script
    assert script.count(" -e '.[") == script.count('-c "$venv/shipped.txt"')
    assert (ROOT / ".ci/run").stat().st_mode & 0o111


def test_the_index_names_every_page() -> None:
    """The README links to docs/README.md, and that links to every page."""
    assert "(docs/README.md" in README
    linked = {(ROOT / "docs" / link).resolve() for link in re.findall(r"\]\(([^)]+)\)", PAGES["docs/README.md"])}
    for page in PAGES:
        path = (ROOT / page).resolve()
        assert path in linked or path.name == "README.md", page


_PATH = re.compile(r"(?!application/)(?:(?:\.ci|[a-z_]+)/[\w./-]*|[\w-]+\.(?:md|yml))")


@pytest.mark.parametrize("path", sorted({code for _, code in INLINE if _PATH.fullmatch(code)}))
def test_every_file_that_is_named_exists(path: str) -> None:
    """A path on a page is a path in the tree."""
    assert (ROOT / path).exists()


@pytest.mark.parametrize("page", [*PAGES, *LIBRARY_PAGES, "CONTRIBUTING.md", "CHANGELOG.md"])
def test_every_link_leads_somewhere(page: str) -> None:
    """To a file of the tree, and to a heading where one is named."""
    for link in re.findall(r"\]\(([^)\s]+)\)", prose((ROOT / page).read_text())):
        if link.startswith("https://"):
            continue
        file, _, anchor = link.partition("#")
        target = (ROOT / page).parent / file if file else ROOT / page
        assert target.exists(), link
        assert not anchor or anchor in anchors(target.read_text()), link


@pytest.mark.parametrize("page", [page for page in PAGES if page != TUTORIAL])
def test_the_examples_can_be_parsed(page: str) -> None:
    """The quick check of each block, its mark and its flags. The slow tests in tests/manual run them."""
    for example in in_page(page, PAGES[page]):
        if example.language == "python":
            compile(example.code, page, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        elif example.language == "sh" and example.code.startswith(PROGRAMS):
            check_command_line(shlex.split(re.split(" [<>] ", example.code)[0]))


@pytest.mark.parametrize(
    "code", sorted({code for _, code in INLINE if code.startswith(tuple(f"{one} " for one in PROGRAMS))})
)
def test_every_command_in_the_text_is_one(code: str) -> None:
    """A command that is mentioned in a sentence exists, and so do its flags."""
    assert has_command(code.split())


def test_every_module_that_is_run_exists() -> None:
    """`python -m NAME` of this repository."""
    named = {
        name for text in PAGES.values() for name in re.findall(r"python -m ((?:tests|rmb_peer|relay)[\w.]*)", text)
    }
    assert named
    assert {name for name in named if find_spec(name) is None} == set()


@pytest.mark.parametrize(("name", "program"), [("gateway", "rmb-peer"), ("relay", "rmb-relay")])
def test_the_tables_of_flags_are_the_flags(name: str, program: str) -> None:
    """Each flag in a table exists, and each flag that is not hidden is in a table."""
    page = PAGES[f"docs/reference/{name}-settings.md"]
    rows = [line.split("|")[1] for line in page.splitlines() if line.startswith("| `-")]
    named = {flag for row in rows for flag in re.findall(r"(?<![\w-])(--?[a-z-]+)", row)}
    offered = flags_of([program]) - {"-h", "--help", "-V", "--version"}
    assert named <= offered
    long_flags = {flag for flag in offered if flag.startswith("--")}
    assert long_flags - named <= {"--mnemonics", "--seed", "--debug"}


def test_every_subcommand_is_mentioned() -> None:
    """Nobody has to guess which commands exist."""
    for name in COMMANDS:
        assert name == "run" or any(re.search(rf"rmb-peer {name}\b", text) for text in PAGES.values()), name


def test_every_error_code_is_in_the_table() -> None:
    """Each code that a response can carry has a row; a code that is only logged needs none."""
    table = PAGES["docs/reference/error-codes.md"].split("## Errors in responses")[1].split("\n#")[0]
    rows = {int(code) for row in re.findall(r"(?m)^\| ([\d, ]+) \|", table) for code in row.split(",")}
    only_logged = {100}
    codes = {
        kind.code for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.RmbError)
    }
    assert codes - only_logged <= rows


def test_the_metrics_page_lists_exactly_the_metrics_in_the_source() -> None:
    """Each metric has a row in docs/reference/metrics.md, and each row names an existing metric."""
    # The relay builds some names at run time, so render its metrics. Elsewhere, a name is a literal before its type.
    copy = CopyState(current_s=1.0)
    network = NetworkStatus("acme", True, [], PeerReport({}, "", []), 0, [], 0.0).gauges
    metrics = Metrics(agreed_registry=lambda: (True, 0), registry_copy=lambda: copy.gauges(0, float), network=network)
    rendered = metrics.text().decode()
    names = set(re.findall(r"(?m)^# TYPE (?!process_)(\w+)", rendered))
    literal = re.compile(
        r"""(?:family|gauge|counter)\(\s*"(\w+)"|"(\w+_\w+)",\s*"(?:counter|gauge|histogram)"|"(rmb_gateway_\w+)",""",
    )
    types = set(re.findall(r"(?m)^# TYPE (?!process_)(\w+) (\w+)", rendered))
    for path in (*ROOT.glob("rmb_peer/**/*.py"), *ROOT.glob("relay/**/*.py")):
        if re.search("prometheus|problems_gauge", source := path.read_text(encoding="utf-8")):
            names.update("".join(groups) for groups in literal.findall(source))
            types.update(re.findall(r'"(\w+_\w+)",\s*"(counter|gauge|histogram)"', source))
            types.update((name, kind) for kind, name in re.findall(r'\b(gauge|counter)\(\s*"(\w+)"', source))
    rows = re.findall(r"(?m)^\| `(?!process_)(\w+)` \| (counter|gauge|histogram) ", PAGES["docs/reference/metrics.md"])
    assert sorted(name for name, _ in rows) == sorted(names)
    assert types <= set(rows)


def test_every_contract_has_a_row() -> None:
    """schemas/README.md says of each file where it is spoken."""
    table = (ROOT / "schemas/README.md").read_text()
    assert [path.name for path in (ROOT / "schemas").glob("*.*") if f"`{path.name}`" not in table] == ["README.md"]


def test_every_room_is_on_the_map() -> None:
    """docs/architecture.md says of each folder of the programs what it is for."""
    rooms = {f"{room.parent.parent.name}/{room.parent.name}/" for room in ROOT.glob("r*/*/__init__.py")}
    assert len(rooms) > 25
    assert rooms <= set(re.findall(r"`([a-z_]+/[a-z_]+/)`", PAGES["docs/architecture.md"]))


def test_every_key_of_the_gateway_is_a_stored_format() -> None:
    """docs/reference/stored-formats.md says of each what it holds."""
    patterns = re.findall(r"`(rmb:[a-z][^`]*)`", PAGES["docs/reference/stored-formats.md"])
    names = [value for value in vars(keys).values() if isinstance(value, str) and value.startswith("rmb:")]
    unknown = [name for name in names if not any(fnmatch(name, pattern) for pattern in patterns)]
    assert unknown == [keys.OWN_PREFIX]
