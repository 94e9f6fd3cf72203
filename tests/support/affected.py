"""Prints the tests that the changes since a revision can break: `python -m tests.support.affected REVISION`.

A change that no rule here knows selects everything, as does one to the code that all messages pass through.
With `--features` after the revision, such changes select nothing: `.ci/run` takes the tests marked `release` from that.
"""

import re
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests.manual.examples import PARTS, TUTORIAL, examples_of

ROOT = Path(__file__).parents[2]

EVERYTHING = "tests"
ALWAYS = r"tests/(test_(?!helm|parsing_memory|forks)|manual/test_(marks|site)|schemas/)"
"""The checks of the whole tree: imports, wording, links, the site and released names."""

MONITORING = "inspection|monitoring|problems|status|metrics|stories|offers|browser|faults/shops"

FEATURES = {
    # the start of a path below rmb_peer/: words in the names of its tests, pages and help texts
    "bridges/|commands/(bridge|rhio|shared/bridge)": "bridge|rhio|s3|faults/backlogs",
    "bao/|commands/bao": "bao|bridges/objects",
    "remaphore/": "remaphore|faults/backlogs",
    "px/|commands/px": "px|order|replicated|shared.registry|faults/backlogs",
    "order/|(commands|sdk)/order": "order|faults/backlogs",
    "gossip/|(commands|sdk)/topic": "gossip|topic|direct|faults/backlogs",
    "direct/": "direct",
    "http/|connections/|commands/(proxy|forward|tunnel)": "(?<!relay/)(http|connections)|proxy|forward|tunnel|tcp",
    "durable/|commands/(send|cancel)": "durable|send|cancel|dead|full_redis|tests/clients/|faults/backlogs",
    "folders/|commands/watch": "folders",
    "streaming/": "(?<!bridges/test_)stream|tests/http|tests/connections",
    "apps/|commands/app": "app|workers|tests/clients/",
    "testing/": "testing",
    "sdk/": "sdk|frameworks|testing|tests/(commands|http|connections|streaming|workers)/|clients/test_(python|serve)",
    "inspection/|(gateway/)?monitoring/": f"{MONITORING}|tests/commands/|dead|endings|views|waiting_work",
    "embedded/": "embedded|tests/(commands|store)/|redis|backup|repair|power_cut|dev|stor(e|ies)|start|stop",
    "registry/tfchain/": "chain|contracts/test_registr",
    "commands/(?!run|join|shared|__init__)": "tests/commands/",
}
COMMANDS_OF = {
    # a package below rmb_peer/commands/ that is not named after its commands
    "bulk": "dead|cancel",
    "demo": "dev",
    "diagnostics": "doctor",
    "serving": "serve",
    "systemd": "service",
    "tunnelling": "tunnels|proxy|forward|serve",
}
OTHER_FILES = {
    "examples/|clients/": "tests/clients/|example|worker|connect-your|faults/shops",
    "mkdocs.yml|docs/site/": "test_site\\.py",
    "relay/monitoring/": f"{MONITORING}|tests/relay/",
    "relay/(federation|network/partners)/": "tests/relay/|federation|partner|relays|combinations|faults/|contracts",
    "relay/registry/replicated/": "replicated|shared.registry|contracts/test_registr",
    "tests/clients/drivers/": "tests/clients/",
    "deploy/|Dockerfile|docker-compose": "helm|deployment|kubernetes|docker|service|faults/shops",
}


@cache
def _sources():
    return {str(path.relative_to(ROOT)): path.read_text(encoding="utf-8") for path in ROOT.glob("tests/**/*.py")}


def _users(path):
    """Return the files below tests/ that name a module, to import, patch or run it."""
    package, _, name = path.removesuffix(".py").removesuffix("/__init__").replace("/", ".").rpartition(".")
    named = re.compile(rf"{package}\.{name}\b|from {package} import (\([^)]*|.*)\b{name}\b")
    return {user for user, source in _sources().items() if name in source and named.search(source)}


def _with_all_users(path):
    found, waiting = set(), {path}
    while waiting:
        found |= waiting
        waiting = set().union(*map(_users, waiting)) - found
    return found


def _examples(is_selected):
    """Return the tests of the pages and help texts for whose name `is_selected` is true."""
    test = "tests/manual/test_{}.py::test_the_examples_work[{}]"
    tests = {source: test.format(part, source) for part, sources in PARTS.items() for source in sources}
    tests[TUTORIAL] = "tests/integration/test_tutorial.py"
    pairs = [*tests.items(), ("README.md", "tests/integration/test_readme_task.py")]
    return {test for source, test in pairs if is_selected(source)}


def _callers(path):
    """Return the tests and examples that name the command to which a file belongs."""
    module = re.match(r"rmb_peer/commands/(\w+)", path)
    if module is None:
        return set()
    names = COMMANDS_OF.get(module[1], module[1].replace("_", "-"))
    called = re.compile(rf"""(rmb.peer |(?<![\w\])]\[)")({names})( |"[,)\]]|$)""")
    tests = {user for user, source in _sources().items() if called.search(source)}
    return tests | _examples(lambda source: any(called.search(one.code) for one in examples_of(source)))


def _named(words):
    return {path for path in _sources() if re.search(words, path)} | _examples(re.compile(words).search)


def _affected_by(path):
    if path.endswith((".md", ".png", ".svg")):
        readers = {user for user, source in _sources().items() if path in source and "/manual/" not in user}
        return readers | _examples(lambda source: source == path)
    if re.fullmatch(r"tests/(?!clients/drivers/).*\.py", path):
        return _with_all_users(path)
    for start, words in FEATURES.items():
        if re.match(f"rmb_peer/({start})", path):
            every_command = _named("tests/commands/test_(every|earlier|loaded|.*help)")
            return _named(words) | _users(path) | _callers(path) | every_command
    for start, words in OTHER_FILES.items():
        if re.match(start, path):
            return _named(words)
    return {EVERYTHING}


def _argument(found):
    """Return what pytest must run for an affected file, or nothing."""
    path = Path(found.partition("::")[0])
    if found.startswith("tests/direct/loopback/"):
        return "tests/direct/test_on_loopback.py"  # starts them in their network namespace
    if path.name == "conftest.py":
        return str(path.parent)
    return found if found == EVERYTHING or (path.match("test_*.py") and str(path) in _sources()) else None


def affected(changed):
    """Return pytest's arguments for the changed paths."""
    return _arguments(_named(ALWAYS).union(*map(_affected_by, changed)))


def of_features(changed):
    """Return pytest's arguments for the changed features alone, whatever shared code has changed too."""
    return _arguments(_named(ALWAYS).union(*map(_affected_by, changed)) - {EVERYTHING, "tests/conftest.py"})


def _arguments(files):
    found = set(filter(None, map(_argument, files)))
    wholes = tuple(f"{one}{separator}" for one in found for separator in ("/", "::"))
    return sorted(one for one in found if not one.startswith(wholes))


def changed_since(revision, root=ROOT):
    """Return the paths that differ from a revision, committed or not."""
    commands = (
        ["git", "diff", "-z", "--name-only", "--no-renames", revision, "--"],
        ["git", "ls-files", "-z", "--others", "--exclude-standard"],
    )
    return "".join(subprocess.check_output(words, cwd=root, text=True) for words in commands).split("\0")[:-1]


if __name__ == "__main__":
    select = of_features if sys.argv[2:] == ["--features"] else affected
    print(*select(changed_since(sys.argv[1])), sep="\n")
