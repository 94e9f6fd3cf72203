"""The one-way messages that this site's handlers have failed, and the problem `handler_failed`."""

import json
import shlex
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from rmb_peer.durable import keys
from rmb_peer.inspection.dead_offers import REPAIR
from rmb_peer.inspection.durable_messages import site_text
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.problems import Problem, Severity

COMMANDS_MAX = 10
SITES_MAX = 10
"""The commands that get a problem, and the senders that each names."""

ENDED = {"RESENT": "resent", "GONE": "already resent, replaced, cancelled or purged there"}
"""The values of `Resend.Outcome` that end a failure, each with the text that follows their number."""

LEFT = {
    "ACKNOWLEDGED": "given up by its operator",
    "TOLD": "whose error the sending program may have read, so it may have sent them again",
    "UNFIT": "with a letter that its operator must check",
    "DENIED": "not resent, because a deny rule there forbids it",
    "UNSUPPORTED": "not resent, because its gateway is older than 0.11.0",
    "DEPARTED": "not resent, because the site was removed or is no longer shared",
}
"""The same for those that leave the decision to the sender's operator."""


class Failures(NamedTuple):
    """The failed messages of one sender for one command.

    Attributes:
        messages: their number.
        mark: that of the newest. Marks rise, and are close to the Unix time in milliseconds.
        error: the latest.
    """

    twin: int
    command: str
    messages: int
    mark: int
    error: str


class Progress(NamedTuple):
    """The latest request to one sender: how many messages await its answer, and the outcomes by command."""

    asked: int
    outcomes: Mapping[str, Counter[str]]


class FailureReader:
    """The record of failures in a gateway's Redis, through a synchronous client."""

    def __init__(self, redis: Any) -> None:
        self._redis = redis

    def read(self, until: int | None = None) -> list[Failures]:
        """Return the failures up to the mark `until`, the newest first."""
        twins = [int(twin) for twin in self._redis.smembers(keys.FAILURE_SENDERS) if twin.isdigit()]
        batch = self._redis.pipeline(transaction=False)
        for twin in twins:
            batch.hgetall(f"{keys.FAILURE_ERRORS_PREFIX}{twin}")
        groups = [
            (twin, command.decode(errors="replace"), error.decode(errors="replace"))
            for twin, errors in zip(twins, batch.execute(), strict=True)
            for command, error in errors.items()
        ]
        last = "+inf" if until is None else until
        for twin, command, _ in groups:
            key = keys.failures(twin, command)
            batch.zcount(key, "-inf", last).zrevrangebyscore(key, last, "-inf", 0, 1, withscores=True)
        replies = batch.execute()
        found = [
            Failures(twin, command, count, int(newest[0][1]), error)
            for (twin, command, error), count, newest in zip(groups, replies[::2], replies[1::2], strict=True)
            if newest
        ]
        return sorted(found, key=lambda one: -one.mark)

    def progress(self, twin: int) -> Progress:
        """Return what has become of the latest request to a sender."""
        asked = self._redis.zcard(f"{keys.RESEND_ASKED_PREFIX}{twin}")  # first, so that no outcome is missed
        outcomes = defaultdict[str, Counter[str]](Counter)
        for field, count in self._redis.hgetall(f"{keys.RESEND_OUTCOMES_PREFIX}{twin}").items():
            outcome, command = json.loads(field)
            outcomes[command][outcome] = int(count)
        return Progress(asked, outcomes)

    def facts(self, failures: Sequence[Failures], names: Mapping[int, str]) -> list[dict[str, Any]]:
        """Return the field `failed_handlers` of a status, for the result of `read`."""
        by_command = defaultdict[str, list[Failures]](list)
        for one in failures:
            by_command[one.command].append(one)
        return [
            {
                "command": command,
                "count": sum(one.messages for one in groups),
                "error": groups[0].error,
                "until": f"{groups[0].mark}-0",
                "senders": [self._sender_facts(one, names) for one in groups[:SITES_MAX]],
                "more_senders": len(groups[SITES_MAX:]),
            }
            for command, groups in list(by_command.items())[:COMMANDS_MAX]
        ]

    def _sender_facts(self, failures: Failures, names: Mapping[int, str]) -> dict[str, Any]:
        asked, outcomes = self.progress(failures.twin)
        left = {name: count for name, count in outcomes.get(failures.command, Counter()).items() if name in LEFT}
        return {"site": site_text(failures.twin, names), "count": failures.messages, "asked": asked > 0, "left": left}


def outcomes_text(counts: Mapping[str, int]) -> str:
    """Describe outcomes by their numbers."""
    return "; ".join(f"{counts[name]} {text}" for name, text in (ENDED | LEFT).items() if counts.get(name))


def handler_problems(facts: Sequence[Mapping[str, Any]]) -> Iterator[Problem]:
    """Yield a problem for each command in the result of `FailureReader.facts`."""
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
