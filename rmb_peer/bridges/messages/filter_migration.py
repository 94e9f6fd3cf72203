"""Finds the positions that a release before 0.6.0 saved for filters which have been edited since.

Such a position is named after a hash of its filter. So the filters that match some messages of the stream are tried.
"""

import json
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import islice, product

from rmb_peer.bridges.configuration.subscription import Subscription
from rmb_peer.bridges.core.progress import Progress
from rmb_peer.bridges.core.subjects import overlap
from rmb_peer.bridges.core.succession import Scope
from rmb_peer.bridges.state.positions import Positions

Sample = Callable[[int], Awaitable[tuple[int, list[str]]]]
"""Callback that returns a source stream's creation time, and the subjects of its next messages after a sequence."""

GUESSES_MAX = 20_000
SAMPLES_MAX = 8
LOOK_BACK = 100
"""The most filters and positions that are tried, and how many sequences before a position its sample begins."""


async def unconverted(positions: Positions, authors: Iterable[bytes], targets: Collection[str]) -> dict[str, Progress]:
    """Return, by name, the positions that an earlier release saved last for copies from `authors` into `targets`."""
    prefixes = tuple(f"{author.hex()}:" for author in authors)
    return {
        name: progress
        for name, text in (await positions.load_all()).items()
        if name.startswith(prefixes)
        and not json.loads(text).keys() & {"coverage", "rereading"}
        and (progress := Progress.from_text(text)).local.keys() & targets
    }


async def identify(
    own: Subscription, stream: str, saved: dict[str, Progress], sample: Sample
) -> tuple[dict[str, Scope], set[str]]:
    """Return the scopes of the `saved` positions that `own` continues, and the stream's positions that stay unknown."""
    incarnation_ns, subjects = await sample(0)
    of_stream = {name for name, one in saved.items() if one.position.incarnation_ns == incarnation_ns}
    for sequence in sorted({saved[name].position.sequence for name in of_stream})[-SAMPLES_MAX:]:
        _, nearby = await sample(max(sequence - LOOK_BACK, 0))
        subjects = nearby + subjects
    configured = [own.subject, *(one.subject for one in own.overlapping)]
    by_digest = {name.partition(":")[2]: name for name in sorted(saved, key=lambda name: saved[name].position)}
    found: dict[str, Scope] = {}
    for guess in sorted({*configured, *islice(_filters_of([own.subject, *subjects]), GUESSES_MAX)}):
        known = [one.subject for one in found.values()]
        for others in ([], known, known + configured):
            left = tuple(sorted({one for one in others if one < guess and overlap(one, guess)}))
            name = replace(own, subject=guess, left_to_others=left, overlapping=()).position_name(stream)
            if (digest := name.partition(":")[2]) in by_digest:
                found[by_digest[digest]] = Scope(guess, guess, left)
    separate = {one.subject for one in own.overlapping if not one.has_same_copies(own.scope)}
    return {name: one for name, one in found.items() if one.subject not in separate}, of_stream - found.keys()


def _filters_of(subjects: Sequence[str]) -> Iterator[str]:
    """Yield the filters that match each of `subjects`."""
    for subject in dict.fromkeys(subjects):
        choices = [(token, "*") for token in subject.split(".")]
        for length in range(len(choices)):
            yield from map(".".join, product(*choices[:length], ">"))
        yield from map(".".join, product(*choices))
