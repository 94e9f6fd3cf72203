"""Subcommands that control a running member through its Unix socket: `send`, `tail`, `status` and `members`."""

import math
import os
import socket
import sys
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from operator import itemgetter
from secrets import token_hex
from typing import Any

import orjson

from rmb_peer.px.api.lines import json_line
from rmb_peer.px.api.removal import REMOVED, is_removed
from rmb_peer.px.commands.member_change import MemberChange
from rmb_peer.px.errors import PxError
from rmb_peer.px.problems import listed_problems, sentence
from rmb_peer.px.settings import Settings
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.files.line_splitter import LineSplitter
from rmb_peer.runtime.network.unix_socket import socket_address
from rmb_peer.runtime.problems import is_healthy

READ_BYTES = 1 << 16
OPEN_MAX = 1000
ASK_S = 0.1
TIMEOUT_S = 30.0
"""How long a command waits for a response, for a membership change to take effect, or for a member to restart."""

_STILL_NEEDED = "no majority of the voters has the whole log; keep this member and its data until it exits"


class NoAnswer(PxError):
    """The member is not running, has stopped, or does not respond."""


class _ConnectionLost(NoAnswer):
    """Unlike a timeout, this can be a restart, after which a new connection works."""


class ControlConnection:
    """A blocking connection to a member's Unix socket."""

    def __init__(self, settings: Settings, timeout_s: float | None = TIMEOUT_S) -> None:
        """Connect to the member's socket.

        Raises:
            NoAnswer: the member is not running.
        """
        self._name = settings.name
        self.socket = socket.socket(socket.AF_UNIX)
        try:
            with socket_address(settings.socket) as address:
                self.socket.connect(address)
        except OSError as error:
            self.socket.close()
            raise NoAnswer(
                f"the member {settings.name} is not running here ({settings.socket}: {error.strerror or error}); "
                f"start it with `px {settings.file}`"
            ) from None
        self.socket.settimeout(timeout_s)
        self.answers = self.socket.makefile("rb")

    def __enter__(self) -> "ControlConnection":
        return self

    def __exit__(self, *_: object) -> None:
        self.answers.close()
        self.socket.close()

    def ask_all(self, questions: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Send pipelined requests and return one response for each. The batch must fit into the socket buffer.

        Raises:
            NoAnswer: the member stopped or timed out.
            ValueError: the member rejected a request.
        """
        try:
            self.socket.sendall(b"".join(map(json_line, questions)))
            answers: list[dict[str, Any]] = [orjson.loads(self.answers.readline()) for _ in questions]
        except TimeoutError:
            raise NoAnswer(f"the member {self._name} does not respond") from None
        except (OSError, orjson.JSONDecodeError):
            raise _ConnectionLost(f"the member {self._name} has stopped") from None
        for answer in answers:
            if "error" in answer:
                raise ValueError(answer["error"])
        return answers

    def ask(self, **question: Any) -> dict[str, Any]:
        """Send one request, given as keyword arguments, and return the response."""
        (answer,) = self.ask_all([question])
        if "status" in question and "problems" not in answer:
            raise ValueError(f"the member {self._name} runs an outdated release: restart it with this one")
        return answer


def _status_unless_removed(talk: ControlConnection) -> dict[str, Any]:
    state = talk.ask(status=True)
    if is_removed(state):
        raise ValueError(REMOVED.format(state["member"]))
    return state


def typed_lines(bytes_max: int) -> Iterator[list[bytes]]:
    """Yield the lines of standard input in batches, as they become available.

    A line longer than `bytes_max` is truncated but stays above that limit, so that the caller can reject it.
    """
    splitter = LineSplitter(bytes_max)
    chunk = b"begin"
    while chunk and sys.stdin is not None:
        chunk = os.read(sys.stdin.fileno(), READ_BYTES)
        yield splitter.feed(chunk)


def send(settings: Settings, portions: Iterable[list[bytes]], timeout_s: float | None = None) -> int:
    """Run `px send`: append each input line to the replicated log, and print the message numbers in order.

    Return the exit code: 1 if a line was skipped as too long, otherwise 0.
    """
    client = token_hex(16)
    seq = 1
    count = 0
    with closing(_Appender(settings, timeout_s)) as appender:
        if not appender.has_majority():
            print("px: waiting for a majority; `px status` lists the missing members", file=sys.stderr)
        for lines in portions:
            fitting = []
            for line in lines:
                count += 1
                if len(line) <= settings.message_bytes_max:
                    fitting.append({"id": client, "seq": seq, "base64": b64encode(line).decode()})
                    seq += 1
                else:
                    print(
                        f"px: line {count} was skipped: a message may have at most {settings.message_bytes_max} bytes",
                        file=sys.stderr,
                    )
            for begin in range(0, len(fitting), OPEN_MAX):
                print(*appender.append(fitting[begin : begin + OPEN_MAX]), sep="\n", flush=True)
    return int(seq <= count)


class _Appender:
    """Appends messages to the log through one member, and opens a new connection after each restart of that member."""

    def __init__(self, settings: Settings, timeout_s: float | None) -> None:
        """`timeout_s` limits each `append`. Without it, only the wait for a restart is limited."""
        self._settings = settings
        self._timeout_s = timeout_s
        self._talk = ControlConnection(settings, timeout_s)

    def close(self) -> None:
        """Close the current connection."""
        self._talk.__exit__()

    def has_majority(self) -> bool:
        """Return whether the member reaches a majority. Raise `ValueError` if it was removed."""
        return bool(_status_unless_removed(self._talk)["majority"])

    def append(self, messages: list[dict[str, Any]]) -> list[int]:
        """Repeat `messages` until all are committed, and return their numbers. The cluster deduplicates the repeats."""
        unknown = "lines without a number may or may not be committed"
        ends_s = time.monotonic() + (self._timeout_s or math.inf)
        while time.monotonic() < ends_s:
            try:
                answers = self._submit(messages, ends_s)
            except NoAnswer as error:
                if time.monotonic() >= ends_s and not isinstance(error, _ConnectionLost):
                    break
                raise NoAnswer(f"{error}: {unknown}; `px tail` shows them") from None
            if all("number" in answer for answer in answers):
                return sorted(answer["number"] or 0 for answer in answers)
            if any(answer.get("expected", messages[0]["seq"]) < messages[0]["seq"] for answer in answers):
                raise NoAnswer("the cluster has evicted this client's session; resubmit the lines that got no number")
            time.sleep(ASK_S)
        advice = "once there is a majority, check `px tail` before you send them again"
        raise NoAnswer(f"no commit within {self._timeout_s} s: {unknown} later; {advice}")

    def _submit(self, messages: list[dict[str, Any]], ends_s: float) -> list[dict[str, Any]]:
        """Return the member's responses. If it stops first, submit the messages to its next run."""
        while True:
            try:
                return self._talk.ask_all(messages)
            except _ConnectionLost as loss:
                print(f"px: {loss}; waiting for it to start again", file=sys.stderr)
                patience_s = ends_s - time.monotonic() if self._timeout_s else TIMEOUT_S
                successor = self._next_run(patience_s)
                if successor is None:
                    raise
                self.close()
                self._talk = successor

    def _next_run(self, patience_s: float) -> ControlConnection | None:
        """Return a connection on which the member responds, or None if it is still down after `patience_s`."""
        began_s = time.monotonic()
        while time.monotonic() - began_s < patience_s:
            time.sleep(ASK_S)
            with suppress(NoAnswer), ExitStack() as on_failure:
                candidate = on_failure.enter_context(ControlConnection(self._settings, self._timeout_s))
                _status_unless_removed(candidate)
                on_failure.pop_all()
                return candidate
        return None


def tail(settings: Settings, first: int) -> int:
    """Run `px tail`: print the log's committed messages from position `first` on, and then each new message, until
    interrupted.

    Raises:
        NoAnswer: the member has stopped.
    """
    with ControlConnection(settings, None) as talk, suppress(ConnectionResetError):
        if is_removed(talk.ask(status=True)):
            print(f"px: {REMOVED.format(settings.name)}", file=sys.stderr)
        talk.socket.sendall(json_line({"follow": first}))
        unprinted = bytearray()  # the member may stop within a line
        while data := talk.socket.recv(READ_BYTES):
            lines, line_feed, begun = data.rpartition(b"\n")
            if line_feed:
                sys.stdout.buffer.write(unprinted + lines + line_feed)
                sys.stdout.flush()
                unprinted.clear()
            unprinted += begun
    raise NoAnswer(f"the member {settings.name} has stopped")


def status(settings: Settings, *, as_json: bool) -> int:
    """Print the member's status. Return the exit code: 1 if a problem is more than a warning, otherwise 0."""
    with ControlConnection(settings) as talk:
        answer = talk.ask(status=True)
    problems = listed_problems(answer)
    print(orjson.dumps(answer).decode() if as_json else "\n".join(describe(answer)))
    return 0 if is_healthy(problems) else 1


def confirmed_number(settings: Settings) -> int | None:
    """Return the cluster's last committed message number; None if the member is not running or has no quorum."""
    with suppress(NoAnswer), ControlConnection(settings) as talk:
        if talk.ask(status=True)["majority"]:
            return int(talk.ask(read=True)["number"])
    return None


def found(settings: Settings, without: list[str]) -> int:
    """Tell the running member to form the new cluster without the initial members named in `without`, and wait until
    the cluster has voters.

    Return the exit code.
    """
    with ControlConnection(settings) as talk:
        talk.ask(found_without=without)
        state = _wait_for(talk, lambda state: bool(state["voters"]), "`px status` lists the other missing members")
    if state is not None:
        print(f"{', '.join(state['voters'])} vote")
    return int(state is None)


def members(settings: Settings, removed: list[str] | None, added: list[str]) -> int:
    """Run `px members`: remove members and add voters, wait until the change is committed, and return the exit code.

    If `removed` is None, `added` replaces all current voters.
    """
    with ControlConnection(settings) as talk:
        first = _status_unless_removed(talk)
        if not first["voters"]:
            raise ValueError("the cluster is not bootstrapped yet: `px status` lists the missing members")
        hint = "new voters and a majority must be connected and caught up first; run the same command again later"
        if _wait_for(talk, itemgetter("majority"), hint) is None:
            return 1
        talk.ask(read=True)  # an outdated list of members could make the change look done
        change = MemberChange(talk.ask(status=True), removed, added)
        if first["changes_need_majority"]:
            print("px: a majority of the voters has to run this command", file=sys.stderr)
            hint = "this member repeats the request until the members change or it is stopped"

        def is_done(state: dict[str, Any]) -> bool:
            if request := change.next_request(state):
                talk.ask(**request)
            return change.is_done(state)

        if (last := _wait_for(talk, is_done, hint)) is None:
            return 1
        if "slots" in last and not change.removes(last["member"]):  # that one has waited already, and exits
            hint = "no majority of the voters has the change on disk; keep the former voters running"
            if _wait_for(talk, lambda state: state["slots_synced"] >= last["slots"], hint) is None:
                return 1
    print(f"{', '.join(change.voters(last))} vote")
    for warning in change.warnings():
        print(f"px: {printable(warning)}", file=sys.stderr)
    return 0


def _wait_for(talk: ControlConnection, is_done: Callable[[dict[str, Any]], bool], hint: str) -> dict[str, Any] | None:
    """Return the first status for which `is_done` holds. After `TIMEOUT_S`, print `hint` and return None."""
    for _ in range(int(TIMEOUT_S / ASK_S)):
        if is_done(state := talk.ask(status=True)):
            return state
        time.sleep(ASK_S)
    print(f"px: not done yet: {_STILL_NEEDED if state['still_needed'] else hint}", file=sys.stderr)
    return None


def describe(answer: dict[str, Any]) -> list[str]:
    """Format a status response as lines of human-readable text."""
    lines = [f"{answer['member']} knows {answer['number']} messages (fingerprint {answer['digest'][:8]})"]
    problems = [printable(sentence(problem)) for problem in listed_problems(answer)]
    if is_removed(answer):
        return lines + problems
    if answer["voters"] and answer["majority"]:
        lines.append(f"{answer['leader'] or 'nobody'} leads; {', '.join(answer['voters'])} vote")
        if not answer["votes"]:
            lines.append(f"{answer['member']} is a non-voting member")
    if answer.get("removed"):
        lines.append(f"removed: {', '.join(answer['removed'])}")
    if answer["recovered"]:
        lines.append(f"the cluster {answer['cluster']} was recovered after number {answer['recovered']['number']}")
    lines += [f"{name} is {behind} batches behind" for name, behind in answer["slots_behind"].items() if behind]
    unread = answer.get("unread", {})
    lines += [f"a reader of the {way} is {count} messages behind" for way, count in unread.items() if count]
    lines += [f"{name} answers pings within {ms} ms" for name, ms in answer["guests_ms"].items()]
    return lines + problems
