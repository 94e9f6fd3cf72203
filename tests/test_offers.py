"""Each command that a problem offers, and that changes something, has a test that runs the printed text.

The test causes the problem and, if there can be one, an unrelated item of the same kind. The command must end the
problem, and leave that item.
"""

import ast
import json
import re

import pytest
from redis import Redis

from rmb_peer.cli import main
from rmb_peer.monitoring.offers import Selection
from rmb_peer.monitoring.status_page.view import View
from rmb_peer.queues.keys import DEAD_TOTALS
from rmb_peer.runtime.problems import Problem, Severity
from tests.support.command_lines import is_named_correctly
from tests.support.named_tests import TESTS
from tests.support.offers import offered
from tests.support.processes import ROOT

pytestmark = pytest.mark.slow

_LETTERS = "inspection/test_dead_offers.py"
_CANCELLATIONS = "gateway/stories/test_offered_cancellations.py"
_AT_SENDERS = "gateway/stories/test_retry_at_senders.py"
_MEMBERSHIP = "gateway/stories/test_membership.py"
_SERVICES = "gateway/stories/test_services.py"
_NETWORK = "relay/problems/test_network.py"
_PARTNERS = "relay/problems/test_partners.py"
_PX = "px/test_offers.py"

TESTED = {
    "relay/monitoring/problems.py": {"rmb-relay federation retry": _NETWORK},
    "relay/network/foreign_entries.py": {"rmb-relay history --acknowledge": _NETWORK},
    "relay/network/partners/status.py": {
        "rmb-relay federation resume": _PARTNERS,
        "rmb-relay federation retry": _PARTNERS,
        "rmb-relay partner end": _PARTNERS,
        "rmb-relay partner unshare": _PARTNERS,
    },
    "relay/network/status.py": {
        "rmb-relay remove": _NETWORK,
        "rmb-relay rename": _NETWORK,
        "rmb-relay twins resume": _NETWORK,
    },
    "rmb_peer/bridges/problems.py": {
        "rmb-peer bridge check --repair": "bridges/test_bucket_commands.py",
        "rmb-peer bridge confirm": "bridges/test_stream_commands.py",
        "rmb-peer bridge confirm --bucket": "bridges/objects/test_offered_confirmations.py",
    },
    "rmb_peer/endpoint/relay_follower.py": {"rmb-peer twin update --config": _MEMBERSHIP},
    "rmb_peer/gateway/configuration/topic_problems.py": {
        "rmb-peer dead purge --all": "gateway/stories/test_unsent_topics.py",
        "rmb-peer dead retry --all": "gateway/stories/test_unsent_topics.py",
    },
    "rmb_peer/gateway/monitoring/unserved_logins.py": {"DEL": "integration/test_rollbacks.py"},
    "rmb_peer/inspection/dead_offers.py": {
        "rmb-peer dead acknowledge --only": _LETTERS,
        "rmb-peer dead retry --all": _LETTERS,
    },
    "rmb_peer/inspection/handler_failures.py": {"rmb-peer dead acknowledge --only": _AT_SENDERS},
    "rmb_peer/inspection/health.py": {
        "rmb-peer dead acknowledge --only": _LETTERS,
        "rmb-peer queues --requeue": _SERVICES,
        "rmb-peer twin accept": _MEMBERSHIP,
        "rmb-peer twin accept --new-address": _MEMBERSHIP,
    },
    "rmb_peer/inspection/waiting_work.py": {"rmb-peer cancel": _CANCELLATIONS},
    "rmb_peer/px/admin.py": {"px members CONFIG.json add": _PX, "px members CONFIG.json remove": _PX},
    "rmb_peer/px/api/removal.py": {"px members CONFIG.json add": _PX},
    "rmb_peer/px/problems.py": {"px members CONFIG.json found --without": _PX},
    "rmb_peer/registry/name_changes.py": {"rmb-peer twin accept": _MEMBERSHIP},
    "rmb_peer/registry/network_view.py": {"rmb-relay rename": "gateway/stories/test_settings.py"},
    "rmb_peer/store/advice.py": {"CONFIG SET": "gateway/stories/test_outages.py"},
}
"""For each source file: its commands up to their first flag or argument, and the test file that runs each."""

READING = re.compile(
    r"(rmb-peer|rmb-relay|px) "
    r"(doctor|history|peers|queues|relays|sites|(px |bridge )?status|where( --state)?|\w+ (list|show|--help)( --\w+)?)"
)

PROCEDURES = {
    "px certs renew",
    "rmb-peer app add",
    "rmb-peer bridge",
    "rmb-peer join",
    "rmb-peer keys rotate",
    "rmb-peer reload",
    "rmb-peer service install tunnels",
    "rmb-peer tunnels",
    "rmb-relay invite --for",
    "rmb-relay invite --relay",
    "rmb-relay recovery-key",
    "rmb-relay replace-key",
}
"""These select no item. They act on the operator's own input, such as an edited file, and have their own tests."""

OF_REDIS = {"CLUSTER FORGET", "SENTINEL RESET", "valkey-cli --cluster"}
"""Redis's own administration, for which the operator names the server."""

_HAS_PROBLEMS = re.compile(r"\b(Problem|notice)\(|def \w*problems\(|\b_?ADVICE =")
_OTHER_TEXTS = (
    "rmb_peer/commands/",
    "rmb_peer/durable/forgotten_cancellations.py",
    "rmb_peer/http/",
    "rmb_peer/registry/tfchain/registry.py",
    "relay/commands/",
    "relay/settings/",
)
"""Modules whose commands are in errors, log lines or help texts."""

_COMMAND = re.compile(
    r"(?:rmb-peer|rmb-relay|(?:redis|valkey)-cli|(?:(?<=`)|(?<=: )|(?<=run ))px)"
    r"(?= )(?: [a-z][a-z-]*| CONFIG\.json)*(?: --[a-z-]+)?"
    r"|(?:(?<=run )|(?<=run `))[A-Z]{3,}(?: [A-Z]{3,})?"
)


def commands_in(source):
    """Return the commands in a module's strings, other than docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    texts = (str(node.value) for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return set(_COMMAND.findall("\n".join(texts)))


def offers():
    """Yield each command in a problem, after the name of its source file."""
    for path in (*ROOT.glob("rmb_peer/**/*.py"), *ROOT.glob("relay/**/*.py")):
        name = str(path.relative_to(ROOT))
        source = path.read_text()
        if name in TESTED or (_HAS_PROBLEMS.search(source) and not name.startswith(_OTHER_TEXTS)):
            yield from ((name, command) for command in commands_in(source))


def test_every_offer_is_listed():
    found = {(name, one) for name, one in offers() if one not in PROCEDURES | OF_REDIS and not READING.fullmatch(one)}
    assert found == {(name, command) for name, commands in TESTED.items() for command in commands}


def test_every_listed_offer_is_taken_from_a_problem_by_its_test():
    for commands in TESTED.values():
        for command, file in commands.items():
            source = (TESTS / file).read_text()
            assert f'"{command}' in source, (command, file)
            assert re.search(r"\b(paste|offered)\(", source), file


@pytest.mark.release
def test_every_offer_takes_the_flags_that_are_added_to_it():
    site = Selection("rmb-peer", "site", "redis://host")
    relay = Selection("rmb-relay", "relay.toml", data=ROOT)
    commands = {command for _, command in offers() if command.startswith("rmb-")}
    completed = {relay.in_text(site.in_text(f"`{command}`")).strip("`") for command in commands}
    assert len(completed - commands) > 30
    assert [command for command in completed if not is_named_correctly(command.split())] == []


@pytest.mark.parametrize("url", ["redis://:secret@host", "redis://host?password=secret", "unix:///a?password=secret"])
def test_an_offer_shows_no_password(url):
    assert Selection("rmb-peer", redis=url).in_text("see `rmb-peer queues`") == "see `rmb-peer queues --redis URL`"


@pytest.mark.parametrize(
    "text",
    [
        "`rmb-peer status` at that site",
        "`rmb-peer status` there",
        "`rmb-relay sites`",
        "`rmb-peer cancel --help`",
        "`rmb-peer reload --config b`",
    ],
)
def test_a_command_that_is_not_for_this_site_stays_as_it_is(text):
    assert Selection("rmb-peer", "site").in_text(text) == text


def test_a_page_completes_the_remedy_but_not_the_cause():
    problem = Problem("code", Severity.ERROR, "it says `rmb-peer dead purge --all`", "see `rmb-peer queues`")
    view = View("", "", "good", "").with_problems([(problem, "")])
    [card] = view.with_selection(Selection("rmb-peer", "/site")).cards
    assert (card.cause, card.remedy) == (problem.cause, "see `rmb-peer queues --config /site`")


def test_an_offer_of_status_finds_its_site_from_another_directory(store_of_worker, tmp_path, monkeypatch, capsys):
    (tmp_path / "my site.toml").write_text(f'redis = "{store_of_worker}"')
    with Redis.from_url(store_of_worker) as redis:
        redis.flushall()
        redis.hset(DEAD_TOTALS, "dropped:age", 1)
        monkeypatch.chdir(tmp_path)
        main(["status", "--json", "--config", "my site.toml"])
        remedies = "\n".join(one["remedy"] for one in json.loads(capsys.readouterr().out)["problems"])
        words = offered(remedies, "rmb-peer dead acknowledge")
        assert "--config" in words
        monkeypatch.chdir(ROOT)
        assert main(words[1:]) == 0
        assert redis.hget(DEAD_TOTALS, "acknowledged:age") == b"1"
