"""The one-way messages that this site's handlers have failed, and the problem `handler_failed`."""

import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rmb_peer.durable.resending.failures import LEFT, FailureReader, Failures, outcomes_text
from rmb_peer.inspection.dead_offers import REPAIR
from rmb_peer.inspection.durable_messages import site_text
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.problems import Problem, Severity

COMMANDS_MAX = 10
SITES_MAX = 10
"""The commands that get a problem, and the senders that each names."""


def handler_facts(
    reader: FailureReader, failures: Sequence[Failures], names: Mapping[int, str]
) -> list[dict[str, Any]]:
    """Return the field `failed_handlers` of a status, for the result of `reader.read`."""
    by_command = defaultdict[str, list[Failures]](list)
    for one in failures:
        by_command[one.command].append(one)
    return [
        {
            "command": command,
            "count": sum(one.messages for one in groups),
            "error": groups[0].error,
            "until": f"{groups[0].mark}-0",
            "senders": [_sender_facts(reader, one, names) for one in groups[:SITES_MAX]],
            "more_senders": len(groups[SITES_MAX:]),
        }
        for command, groups in list(by_command.items())[:COMMANDS_MAX]
    ]


def _sender_facts(reader: FailureReader, failures: Failures, names: Mapping[int, str]) -> dict[str, Any]:
    asked, outcomes = reader.progress(failures.twin)
    left = {name: count for name, count in outcomes.get(failures.command, Counter()).items() if name in LEFT}
    return {"site": site_text(failures.twin, names), "count": failures.messages, "asked": asked > 0, "left": left}


def handler_problems(facts: Sequence[Mapping[str, Any]]) -> Iterator[Problem]:
    """Yield a problem for each command in the result of `handler_facts`."""
    for one in facts:
        senders = [_sender_text(sender) for sender in one["senders"]]
        senders += [f"{one['more_senders']} more sites"] * bool(one["more_senders"])
        left = {sender["site"]: sender["left"] for sender in one["senders"] if sender["left"]}
        reasons = "".join(f"Left at {site}: {outcomes_text(counts)}. " for site, counts in left.items())
        error = "\n".join(map(printable, one["error"].split("\n")))
        cause = (
            f"The handler of {one['command']!r} has failed one-way messages: {one['count']}, "
            f"from {', '.join(senders)}. {reasons}The latest error: {error}"
        )
        selection = f"{_command_flag(one['command'])} --until {one['until']}"
        retry = f"`{REPAIR}`"
        operator = f"ask the operator of {', '.join(left)}"
        if sum(sum(counts.values()) for counts in left.values()) >= one["count"]:
            sentences = [f"{operator} to decide on them", f"If anything has changed since, ask again with {retry}"]
        else:
            sentences = [f"remove the cause, then resend them with {retry}"]
            sentences += [f"For the messages that were left, {operator}"] * bool(left)
        if any(sender["asked"] for sender in one["senders"]):
            sentences.append("The gateway keeps asking, also a closed site")
        sentences.append(f"To leave them to their senders, run `rmb-peer dead acknowledge --only handler {selection}`")
        is_partners = all("@" in sender["site"] for sender in one["senders"])  # they must wake nobody here
        yield Problem(
            "handler_failed", Severity.WARNING if is_partners else Severity.ERROR, cause, ". ".join(sentences)
        )


def _sender_text(sender: Mapping[str, Any]) -> str:
    return f"{sender['site']} ({sender['count']}{'; asked, no answer yet' * sender['asked']})"


def _command_flag(command: str) -> str:
    """Return the flag that selects a command. It has a placeholder if the name cannot stand between backticks."""
    if "`" in command or not command.isprintable():
        return "--command COMMAND"
    return f"--command{'=' if command.startswith('-') else ' '}{shlex.quote(command)}"
