"""Finds the examples in the manual and in every `--help`. `python -m tests.manual.examples` counts them.

An example is one line of a shell block, or a whole block of another language. Every example runs, unless it is marked:
in a page by `<!-- not run: REASON -->` on the line before its block, in a help text by a row of `HELP_MARKS`.
"""

import re
from argparse import _SubParsersAction
from collections import Counter
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from io import BytesIO, TextIOWrapper
from textwrap import dedent

from relay.commands import COMMANDS as RELAY_COMMANDS
from rmb_peer.commands import COMMANDS
from tests.support.command_lines import MODULES, REMAPHORE, parser_of
from tests.support.processes import ROOT

REASONS = {
    "tfchain": r"tfchain\.",
    "AWS": r"^aws |&& aws ",
    "Docker": r"^docker compose |^git pull && docker compose | >>? \.env$",
    "Kubernetes": r"^(docker|kubectl|helm) |(^|\n)(gateway|relay):",
    "systemd": r"service (install|remove)|&& systemctl ",
    "downloads packages": r"pip install",
    "copy of an example": r"^(//|#) ",  # tests/workers or tests/frameworks runs it
    "the leaked site key": r"^(rmb-|rm |mv )",  # tests/integration/test_leaked_site_key.py runs it
    "the README's task": r"^(npm ci|\.venv/bin/|redis-cli -p PORT)",  # tests/integration/test_readme_task.py runs it
    "takes minutes": r"python -m (tests\.|pytest)",
    "reverse proxy": r"reverse_proxy|proxy_pass",
    "Prometheus": r"scrape_configs",
    "iroh relay": r"--iroh-relay",
}
"""Why an example cannot run here, and which examples that applies to. The other lines of a marked block still run."""

HELP_MARKS = {
    "rmb-peer": ["tfchain"],
    "rmb-peer check-config": ["systemd"],
    "rmb-peer service": ["systemd"],
    "rmb-peer twin": ["tfchain"],
    "rmb-relay": ["tfchain"],
    "rmb-relay check-config": ["systemd"],
}

NOT_CODE = ("text", "mermaid")
TUTORIAL = "docs/tutorial.md"
"""Its examples run in tests/integration/test_tutorial.py."""

PAGES = [
    str(path.relative_to(ROOT))
    for path in (ROOT / "README.md", ROOT / "SECURITY.md", *sorted(ROOT.glob("docs/**/*.md")))
]
HELPS = [
    *MODULES,
    *(f"rmb-peer {name}" for name in COMMANDS if name not in ("run", "px")),  # the same as `rmb-peer` and `px`
    *(f"rmb-relay {name}" for name in RELAY_COMMANDS),
]
PARTS = {
    "guides": [page for page in PAGES if page.startswith("docs/guides/")],
    "other_pages": [page for page in PAGES if not page.startswith("docs/guides/") and page != TUTORIAL],
    "gateway_help": [name for name in HELPS if name.startswith("rmb-peer")],
    "other_help": [name for name in HELPS if not name.startswith("rmb-peer")],
}
"""What each test file runs."""

_MARK = re.compile(r"<!-- not run: (.*?) -->")
_BLOCK = re.compile(rf"(?:{_MARK.pattern}\n+)?^[ >]*(```+|~~~+)(.*)\n((?s:.*?))^[ >]*\2$", re.M)
_COMMAND = re.compile(rf"(\$ )?({'|'.join(MODULES)}|redis-cli|curl) (?!->)")


@dataclass(frozen=True)
class Example:
    """`reason` says why it does not run; None if it does."""

    source: str
    language: str
    code: str
    reason: str | None = None


def _marked(source, language, codes, reasons):
    found = [
        Example(source, language, code, next((one for one in reasons if re.search(REASONS[one], code)), None))
        for code in codes
    ]
    stale = set(reasons) - {example.reason for example in found}
    assert not stale, f"{source}: the mark {stale} applies to none of {codes}"
    return found


def in_page(source, text):
    """The examples of a page. Fails for a block or a mark that would hide one."""
    found, blocks = [], _BLOCK.findall(text)
    assert sum(bool(mark) for mark, *_ in blocks) == text.count("<!-- not run"), f"{source}: a mark has no block"
    for mark, _, language, indented in blocks:
        code, reasons = dedent(indented), mark.split(", ") if mark else []
        assert language, f"{source}: this block has no language:\n{code}"
        assert set(reasons) <= set(REASONS), f"{source}: {mark!r} is not in REASONS"
        codes = [code]
        if language in NOT_CODE:
            assert not _COMMAND.match(code), f"{source}: this block is `sh` or `console`:\n{code}"
            codes = []
        elif language in ("sh", "console"):
            lines = code.replace("\\\n", "").replace("&&\n", "&& ").splitlines()
            lines = lines if language == "sh" else [line[2:] for line in lines if line.startswith("$ ")]
            codes = [command for line in lines if (command := re.sub(r"(^|\s+)# .*", "", line))]
            assert codes, f"{source}: this block has no command:\n{code}"
            language = "sh"
        found += _marked(source, language, codes, reasons)
    return found


def in_help(text):
    """The commands below `examples:`, without the explanations beside and below them."""
    sections = re.findall(r"(?im)^examples?\b.*:\n((?:  .*\n|\n)+)", text + "\n")
    return [re.split(r"  +(?=[^ -])", line)[0] for line in re.findall(r"(?m)^  (\S.*)", "".join(sections))]


def help_texts(words):
    """What `--help` prints for this command, and for each of its actions."""
    output = TextIOWrapper(BytesIO(), "utf-8", write_through=True)
    with redirect_stdout(output), redirect_stderr(output), suppress(SystemExit):
        import_module(MODULES[words[0]]).main([*words[1:], "--help"])
    printed = output.buffer.getvalue().decode()
    assert printed, words
    yield printed
    for action in _actions(words):
        yield from help_texts([*words, action])


def _actions(words):
    if words[0] == "remaphore":
        return {(): list(REMAPHORE), ("keys",): ["new"]}.get(tuple(words[1:]), [])
    parser, rest = parser_of(words)
    for word in [*rest, None]:
        chooser = next((one for one in parser._actions if one.choices and not one.option_strings), None)
        if word is None:
            return list(chooser.choices) if chooser else []
        if not isinstance(chooser, _SubParsersAction):
            break
        parser = chooser.choices[word]
    return []


@cache
def examples_of(source):
    """The examples of one of `PAGES` or `HELPS`, in their order."""
    if source in PAGES:
        return in_page(source, (ROOT / source).read_text(encoding="utf-8"))
    lines = [line for text in help_texts(source.split()) for line in in_help(text)]
    return _marked(source, "sh", list(dict.fromkeys(lines)), HELP_MARKS.get(source, []))


def all_examples():
    return [example for source in (*PAGES, *HELPS) for example in examples_of(source)]


def main():
    counts = Counter(
        (f"not run: {one.reason}" if one.reason else f"run: {one.language}", one.source in PAGES)
        for one in all_examples()
    )
    print(f"{'':28} pages  help")
    for name in [*sorted({name for name, _ in counts}, reverse=True), "run", "not run"]:
        pages, helps = (
            sum(count for (its, is_page), count in counts.items() if its.startswith(name) and is_page is wanted)
            for wanted in (True, False)
        )
        print(f"{name:28} {pages:5} {helps:5}")


if __name__ == "__main__":
    main()
