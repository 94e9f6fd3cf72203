"""The events, and a referee that knows the contract in docs/reference/bridges.md and none of the bridge's rules."""

import re
from collections import Counter
from typing import NamedTuple

from rmb_peer.bridges.core.progress import as_restored
from rmb_peer.bridges.core.start import NEW
from rmb_peer.bridges.core.subjects import matches
from tests.simulation.streams.bridge import Settings, run
from tests.simulation.streams.servers import Source, Stream

FILTERS = {"a": "s.a", "b": "s.b", "ab": "s.>"}
BREACHES = {"silent loss", "silent repeat", "history before the start", "false alarm"}


class Site(NamedTuple):
    """The saved positions. For the referee: when each subject began, the history last seen, and the recorded jobs."""

    saved: frozenset = frozenset()
    began: frozenset = frozenset()
    seen: tuple = ()
    jobs: frozenset = frozenset()


class World(NamedTuple):
    """`undone` has the writes that restores have removed, `expired` the messages that the source has dropped."""

    settings: Settings
    is_running: bool = True
    now_ns: int = 10
    source: Source = Source()
    target: Stream = Stream()
    site: Site = Site()
    backups: tuple = ()
    source_backup: Source = Source()
    site_backup: Site = Site()
    undone: frozenset = frozenset()
    expired: frozenset = frozenset()
    announced: float = 0
    is_loss_reported: bool = False
    is_disturbed: bool = False
    is_blind: bool = False
    findings: frozenset = frozenset()


def _hides_restore(world):
    """Rule 4: every message that differs is removed, and the target's end does not show the difference either."""
    target = world.target
    seen = world.site.seen
    differing = {one for one in target.history if one not in seen and (one.at <= len(seen) or one in world.undone)}
    if not differing or differing.intersection(target.held):
        return False
    is_undated = target.last_ns < target.history[-1].time_ns
    return len(target.history) >= len(seen) or is_undated or bool(differing & world.undone)


def visited(world, mode="run"):
    """Return the world after a run of the bridge, with the referee's findings."""
    settings = world.settings
    result = run(mode, settings, world.source, world.target, world.site.saved, world.now_ns)
    subjects = [one for one in ("s.a", "s.b") if matches(settings.filter, one)]
    began = dict.fromkeys(subjects, world.now_ns if settings.start == NEW else 0) | dict(world.site.began)
    received = [one.record for one in result.target.history if one.record]
    new = {one.record for one in result.target.history[len(world.target.history) :]}
    wanted = {one for one in world.source.matching(settings.served) if one.timestamp_ns > began[one.subject]}
    announced = world.announced + result.announced
    is_loss_reported = world.is_loss_reported or result.asks
    is_blind = world.is_blind or _hides_restore(world)
    findings = set(world.findings)
    if repeats := max(len(received) - len(set(received)), len(new & world.site.jobs)):
        findings.add("reported repeat" if repeats <= announced else "blind spot" if is_blind else "silent repeat")
    if mode == "run" and wanted.difference(received, world.expired):
        findings.add("reported loss" if is_loss_reported else "blind spot" if is_blind else "silent loss")
    if any(one.timestamp_ns <= began[one.subject] for one in new - world.expired):
        findings.add("history before the start")
    if (result.announced or result.asks) and not world.is_disturbed:
        findings.add("false alarm")
    has_jobs = settings.retention != "limits" and mode != "crash before a save"
    jobs = world.site.jobs.union(new if has_jobs else ())
    return world._replace(
        now_ns=result.now_ns,
        target=result.target,
        site=Site(result.saved, frozenset(began.items()), result.target.history, jobs),
        announced=announced,
        is_loss_reported=is_loss_reported,
        is_blind=is_blind,
        findings=frozenset(findings),
    )


def _rolled_back(text):
    """Return a position as 0.6.0 saves it again."""
    return re.sub(r'"stopped_at": \{.*?\}, ', "", text)


def _edited(site, edit):
    return site._replace(saved=frozenset((name, edit(text)) for name, text in site.saved))


def _target_after(world, event, now_ns):
    """Return the changed target. Before NATS 2.14.6, a restart can date a stream's creation at an earlier restart."""
    target = world.target
    backup = world.backups[-1] if world.backups else target
    return {
        "local write": lambda: target.with_message(None, now_ns),
        "purge": lambda: target._replace(held=()),
        "purge b": lambda: target._replace(
            held=tuple(one for one in target.held if not one.record or one.record.subject != "s.b")
        ),
        "target expires": lambda: target._replace(held=target.held[1:]),
        "replica catches up": lambda: target._replace(last_ns=now_ns),
        "server restarts": lambda: target._replace(created_ns=max(target.created_ns, target.last_ns - 1)),
        "restore": lambda: backup,
        "restore older": lambda: (*world.backups, target)[0],
        "restore snapshot": lambda: backup._replace(
            last_ns=backup.held[-1].time_ns if backup.held else 0, created_ns=now_ns
        ),
        "recreate": lambda: Stream(created_ns=now_ns),
    }[event]()


def _changed(world, event):
    now_ns = world.now_ns + 2
    source = world.source
    match event.split():
        case ["publish", subject]:
            return world._replace(source=source.with_message(FILTERS[subject], now_ns), now_ns=now_ns)
        case ["filter" | "share" as name, subjects]:
            settings = world.settings._replace(**{name: FILTERS[subjects]})
            return world._replace(settings=settings) if settings.served else world
        case ["crash" | "mirror", *_]:
            is_possible = not world.is_running and (event != "mirror" or world.settings.start != NEW)
            return visited(world._replace(is_disturbed=True), event) if is_possible else world
    changes = {
        "stop": lambda: {"is_running": False},
        "start": lambda: {"is_running": True},
        "source expires": lambda: {
            "source": source._replace(records=source.records[1:]),
            "expired": world.expired.union(source.records[:1]),
        },
        "backup": lambda: {"backups": (*world.backups[-1:], world.target)},
        "backup source": lambda: {"source_backup": source},
        "backup site": lambda: {"site_backup": world.site},
        "restore source": lambda: {"source": world.source_backup},
        "restore site": lambda: {"site": _edited(world.site_backup, as_restored), "is_disturbed": True},
        "lose site": lambda: {"site": Site(), "is_disturbed": True},
        "roll back": lambda: {"site": _edited(world.site, _rolled_back)},
    }
    if event in changes:
        return world._replace(**changes[event]())
    target = _target_after(world, event, now_ns)
    undone = world.undone | (set(world.target.history) - set(target.history))
    now_ns = max(world.now_ns, target.last_ns, target.created_ns)
    return world._replace(target=target, undone=undone, now_ns=now_ns, is_disturbed=world.is_disturbed or bool(undone))


def after(world, event):
    """Return the world after `event`, to which a running bridge reacts at once."""
    changed = _changed(world, event)
    return visited(changed) if changed.is_running and changed != world else changed


def played(settings, story):
    world = visited(World(settings))
    for event in story.split(", "):
        world = after(world, event)
    return world


def explore(settings, story, events, depth):
    """Continue `story` in every way. Return how many sequences had each finding, and the shortest of them."""
    counts = Counter()
    examples = {}
    level = {played(settings, story): (1, story)}
    for _ in range(depth):
        earlier = level
        level = {}
        for world, (count, path) in earlier.items():
            for event in events.split(", "):
                following = after(world, event)
                equal, first_path = level.get(following, (0, f"{path}, {event}"))
                level[following] = equal + count, first_path
        for world, (count, path) in level.items():
            for finding in ("sequences", *(world if world.is_running else visited(world)).findings):
                counts[finding] += count
                examples.setdefault(finding, path)
    return counts, examples
