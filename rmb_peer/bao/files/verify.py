"""Multi-threaded verification of files against their outboards."""

from collections.abc import Callable, Iterator
from functools import partial

from rmb_peer.bao.core import Check, Finding, Subtree
from rmb_peer.bao.files.encoding import Advance
from rmb_peer.bao.files.parallel import in_order


def findings(check: Check, threads: int, advance: Advance, start: Subtree | None = None) -> Iterator[Finding]:
    """Verify content and its hash tree with several threads, and yield each subtree's result in content order.

    Args:
        check: the verifier, with the stored data and the trusted root hash; several threads read that data at once.
        threads: number of threads.
        advance: called with the number of additional content bytes processed.
        start: verify only this subtree.

    Raises:
        OSError: reading failed.
    """

    def jobs() -> Iterator[Callable[[], list[Finding]]]:
        for unit in check.units(start):
            yield partial(check.run, unit) if isinstance(unit, Subtree) else partial(_known, unit)

    for found in in_order(jobs(), threads):
        yield from found
        advance(sum(check.span(finding.subtree)[1] for finding in found))


def _known(finding: Finding) -> list[Finding]:
    return [finding]
