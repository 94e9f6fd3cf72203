"""Checks on a range of an object's hash tree: whether data matches it, and where it equals another version's tree."""

from collections.abc import Iterable, Iterator

from rmb_peer.bao.core import Check, Damage, Store, Subtree
from rmb_peer.bao.core.check import children
from rmb_peer.bridges.core.parts import GROUP_BYTES


def groups_of(span: range) -> range:
    """Return the numbers of the chunk groups (leaves of the hash tree) that cover the byte range `span`."""
    return range(span.start // GROUP_BYTES, -(-span.stop // GROUP_BYTES))


def unchanged(old: Store, new: Store, span: range) -> list[range]:
    """Return the byte ranges within `span` whose chunk groups have the same hash in the trees of two versions.

    Neither tree is verified, so the result only tells which data is worth verifying.
    """
    runs: list[range] = []
    groups = groups_of(span)
    for before, now in zip(_leaves(old, groups), _leaves(new, groups), strict=False):
        if now.cv and before == now:
            start = now.first * GROUP_BYTES
            if runs and runs[-1].stop == start:
                start = runs.pop().start
            runs.append(range(start, min(now.end * GROUP_BYTES, span.stop)))
    return runs


def gaps(span: range, runs: Iterable[range]) -> list[range]:
    """Return the parts of `span` that the ascending ranges `runs` do not cover."""
    edges = [span.start, *(edge for run in runs for edge in (run.start, run.stop)), span.stop]
    return list(filter(None, map(range, edges[::2], edges[1::2])))


def _leaves(tree: Store, groups: range) -> Iterator[Subtree]:
    waiting = [Subtree(0, tree.groups, b"")]
    while waiting:
        subtree = waiting.pop()
        if subtree.end <= groups.start or subtree.first >= groups.stop:
            continue
        if subtree.end - subtree.first == 1:
            yield subtree
        else:
            waiting += reversed(children(subtree, tree.pair(subtree.first, subtree.end)))


def damages(check: Check, groups: range) -> Iterable[Damage]:
    """Verify part of an object against its hash tree, and yield each mismatch.

    `groups` is the range of tree leaves (fixed-size blocks of content) to verify. The tree nodes between those leaves
    and the root are verified too.
    """
    waiting: list[Subtree] = [check.whole]
    while waiting:
        subtree = waiting.pop()
        if subtree.end <= groups.start or subtree.first >= groups.stop:
            continue
        is_inside = groups.start <= subtree.first and subtree.end <= groups.stop
        if is_inside and subtree.end - subtree.first <= check.batch_groups:
            yield from (finding.damage for finding in check.run(subtree) if finding.damage is not None)
            continue
        pair = check.right_pair(subtree)
        if isinstance(pair, Damage):
            yield pair
        else:
            waiting += children(subtree, pair)
