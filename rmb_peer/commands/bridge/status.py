"""`rmb-peer bridge status`: shows the progress and errors of each publication and subscription."""

import asyncio
import json
import re
import shlex
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.bridge.buckets import print_buckets, print_rows, readers_text, source_text, source_twin
from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, complain, redis_unreachable
from rmb_peer.monitoring.offers import Selection
from rmb_peer.protocol.site_names import twin_label
from rmb_peer.runtime.display.durations import span_text
from rmb_peer.runtime.display.printable import printable
from rmb_peer.runtime.problem_levels import urgency
from rmb_peer.runtime.problems import is_healthy

if TYPE_CHECKING:
    from rmb_peer.bridges.configuration.settings import BridgeSettings

PROG = "rmb-peer bridge status"
STALE_S = 10
EXIT_TROUBLE = 3


def running_status(settings: "BridgeSettings") -> str | None:
    """Return the JSON status of the bridge that runs with these settings, or None if none is running.

    Raises:
        OtherError: the bridge's stored state cannot be read.
    """
    text = _if_fresh(_last_status(settings))
    return text if text is None or settings.redis is None else _refreshed(text, settings)


def _refreshed(saved: str, settings: "BridgeSettings") -> str:
    """Return the present status of the process that has saved one. Another bridge may use the same directory."""
    from rmb_peer.bridges.control import send_command
    from rmb_peer.bridges.state.positions import STATUS_EVERY_S
    from rmb_peer.protocol.errors import BadRequest, OtherError

    try:
        present = str(asyncio.run(send_command(settings.data, {"command": "status"}, STATUS_EVERY_S))["status"])
    except (OtherError, BadRequest):
        return saved
    first, second = map(json.loads, (saved, present))
    return present if all(first.get(name) == second.get(name) for name in ("host", "pid", "author")) else saved


def runs_or_has_synced(settings: "BridgeSettings") -> bool:
    """Return whether a bridge runs with these settings, or the last one was a single run, as of `bridge sync`.

    Raises:
        OtherError: the bridge's stored state cannot be read.
    """
    text = _last_status(settings)
    return text is not None and (_if_fresh(text) is not None or "was_sync" in json.loads(text))


def _last_status(settings: "BridgeSettings") -> str | None:
    from rmb_peer.bridges.control import send_command
    from rmb_peer.bridges.state.positions import FILE, STATUS, open_positions
    from rmb_peer.protocol.errors import BadRequest, OtherError
    from rmb_peer.store.errors import reason_of
    from rmb_peer.store.exceptions import away

    async def load() -> str | None:
        if settings.redis is None:
            with suppress(OtherError, BadRequest):  # otherwise, the bridge keeps its saved status current
                return str((await send_command(settings.data, {"command": "status"}, STALE_S))["status"])
        if settings.redis is not None and (settings.data / FILE).exists():  # a standby saves its status there
            with suppress(OtherError):
                async with open_positions(None, settings.data) as local:
                    if own := _if_fresh(await local.load(STATUS)):
                        return own
        async with open_positions(settings.redis, settings.data) as positions:
            return await positions.load(STATUS)

    try:
        return asyncio.run(load())
    except away() as error:
        if settings.redis is None:
            raise OtherError(f"cannot read the positions in {settings.data}: {error}") from None
        raise OtherError(redis_unreachable(settings.redis, reason_of(error))) from None


def _if_fresh(text: str | None) -> str | None:
    return None if text is None or abs(time.time() - json.loads(text)["time_s"]) > STALE_S else text


def show_status(
    settings: "BridgeSettings",
    as_json: bool,
    *,
    local_names: Mapping[str, int] | None = None,
    name: str | None = None,
    selection: Selection | None = None,
) -> int:
    """Print the status of the running bridge and return the exit code.

    `local_names` is the table `[names]`, and `name` is the name of this site.
    `selection` completes the offered commands.

    Raises:
        OtherError: the bridge's stored state cannot be read.
    """
    from rmb_peer.bridges import health
    from rmb_peer.bridges.problems import listed_problems

    text = running_status(settings)
    if text is None:
        complain(PROG, "no bridge runs with this file: start `rmb-peer bridge --config FILE`")
        return EXIT_FAILED
    status = json.loads(text)
    if "problems" not in status:
        complain(PROG, "the running bridge is of an outdated release: restart it with this one")
        return EXIT_FAILED
    known = asyncio.run(site_names(settings, local_names or {}))
    shown = _twins_in(status)
    names = {twin: known[twin] for twin in known if twin in shown}
    if name and name not in known.values() and status.get("twin"):
        names.setdefault(status["twin"], name)
    problems = [selection.in_problem(one) if selection else one for one in listed_problems(status)]
    if as_json:
        print(json.dumps(status | {"names": names, "problems": [problem.to_json() for problem in problems]}))
    else:
        _print(status, names, selection)
        for problem in problems:
            label = urgency(problem.code, problem.severity)
            remedy = re.sub(r"twin \d+$", lambda twin: source_text(twin[0], names), problem.remedy)
            print(printable(f"{label}: {problem.cause}: {remedy}"))
    return EXIT_OK if is_healthy(problems) and not health.problems(status) else EXIT_TROUBLE


async def site_names(settings: "BridgeSettings", local: Mapping[str, int]) -> dict[int, str]:
    """Return the names that are pinned where the bridge keeps its state, or are in `local`. No registry is asked."""
    from rmb_peer.commands.shared.pinned_names import pinned_ids
    from rmb_peer.registry.errors import RegistryUnavailable
    from rmb_peer.registry.known_twins import FILE, open_known_twins

    pinned: dict[str, int] = {}
    if settings.redis is not None or (settings.data / FILE).exists():
        try:
            async with open_known_twins(settings.redis or settings.data) as known:
                pinned = await pinned_ids(known)
        except RegistryUnavailable as error:
            complain(PROG, printable(f"site names are not shown: {error.detail}"))
    names = {twin: name for name, twin in pinned.items() if name not in local}
    return names | {twin: name for name, twin in reversed(list(local.items()))}


def _twins_in(status: dict[str, Any]) -> set[int | None]:
    twins = {status.get("twin")}
    for part in (status, status.get("buckets", {})):
        twins |= {source_twin(one["source"]) for one in part.get("subscribed", ())}
        twins.update(*(one["readers"] for one in part.get("published", ()) if isinstance(one["readers"], list)))
    return {twin for twin in twins if not isinstance(twin, str)}  # readers can be groups


def _print(status: dict[str, Any], names: Mapping[int, str], selection: Selection | None = None) -> None:
    from rmb_peer.bridges.health import NOT_SENT

    if status.get("role") == "standby":
        others = status["lease_error"] or status["processes"] or "another process is active"
        print(printable(f"standby, author {status['author']}: {others}"))
        return
    print(f"{twin_label(status['twin'], names)}, author {status['author']}")
    if status.get("epoch") is not None:
        processes = status["processes"] or f"active on {status['host']}, process {status['pid']}"
        print(printable(f"epoch {status['epoch']}: {processes}"))
    relay = {True: "connected", False: "NOT connected", None: "none"}[status["relay"]]
    print(
        f"relay {relay}"
        + (f", NATS {status['nats'] or 'connected'}" if status["published"] + status["subscribed"] else "")
    )
    rows = [
        (
            "offers",
            one["subject"],
            one["stream"],
            readers_text(one["readers"], names),
            "",
            "",
            "",
            "",
            one["last_error"],
        )
        for one in status["published"]
    ]
    for one in status["subscribed"]:
        last = "none since start" if (age_s := one["last_message_s_ago"]) is None else f"{span_text(age_s)} ago"
        position = " ".join(f"{stream}:{sequence}" for stream, sequence in one["positions"].items())
        behind = f"{one['behind_messages']}, {span_text(one['behind_s'])}" if one["behind_messages"] else "nothing"
        source = f"from {source_text(one['source'], names)}"
        way = _route_text(one.get("direct_link"), status["relay"])
        rows.append(("wants", one["subject"], one["stream"], source, way, position, behind, last, one["last_error"]))
    head = ("", "subject", "stream", "peer", "via", "position", "behind", "last message", "error")
    print_rows(head, rows)
    for one in status["subscribed"]:
        for blocked in one.get("blocked", ()):
            print(printable(blocked_text(one, blocked, names, selection)))
        _print_skipped(one, names)
        for text in one.get("repeats", ()):
            print(printable(f"repeats in {one['subject']} from {source_text(one['source'], names)}: {text}"))
    for name, count in sorted(status.get("counts", {}).items()):
        if name.startswith(NOT_SENT):
            print(printable(f"{count} messages {name}"))
    print_buckets(status["buckets"], names)


def blocked_text(
    subscription: Mapping[str, Any], blocked: Mapping[str, Any], names: Mapping[int, str], selection: Selection | None
) -> str:
    """Describe a message that the target rejects. Discarding it is offered only if waiting cannot help."""
    subject = subscription["subject"]
    source = subscription["source"]
    place = f"{blocked['stream']}:{blocked['sequence']}"
    text = f"{subject} from {source_text(source, names)} is blocked at {place}: {blocked['reason']}"
    if blocked.get("temporary"):
        return f"{text}; this can end by itself, as the bridge retries; if it lasts, ask this site's NATS operator"
    flags = [f"--subject={subject}", f"--stream={blocked['stream']}", f"--sequence={blocked['sequence']}"]
    flags.append(f"--source={source_twin(source) or source}")
    remedy = f"fix the cause, or discard the message with `rmb-peer bridge skip {shlex.join(flags)}`"
    return f"{text}; {selection.in_text(remedy) if selection else remedy}"


def _print_skipped(subscription: dict[str, Any], names: Mapping[int, str]) -> None:
    skipped = subscription["skipped"]
    if not skipped["total"]:
        return
    source = source_text(subscription["source"], names)
    print(printable(f"skipped in {subscription['subject']} from {source}: {skipped['total']}"))
    for one in skipped["latest"]:
        print(printable(f"  {one['stream']}:{one['sequence']}  {one['reason']}"))


def _route_text(direct: dict[str, Any] | None, relay: bool | None) -> str:
    if direct is not None and direct["is_open"]:
        if direct.get("carrier") == "relays":
            return f"relay ({direct['carrier_reason']})"
        return f"direct link, {direct['round_trip_ms']} ms"
    return "no link" if relay is None else "relay"
