"""Judges outputs by what writers know. Imports nothing of the product.

A message is `WRITER COUNT`, and perhaps a blank and more; each writer counts from 1.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import pairwise

Output = list[tuple[int, bytes]]


def without_repeats(output: Iterable[tuple[int, bytes]]) -> Output:
    """A pipe may repeat its last messages after a crash, under their numbers; anything else stays, to be found."""
    return list(dict.fromkeys(output))


def findings(
    outputs: Mapping[str, Output], sent: set[bytes], confirmed: Mapping[bytes, int | None], *, dense: bool = True
) -> list[str]:
    """Every promise that is broken.

    Args:
        outputs: numbers and messages, as each reader got them.
        sent: all that was handed in.
        confirmed: what must be there, with its number if the writer was told one.
        dense: whether every number must be there.
    """
    found = []
    first = next(iter(outputs.values()))
    for name, output in outputs.items():
        numbers, places = [number for number, _ in output], {data: number for number, data in output}
        counts: Counter[bytes] = Counter()
        out_of_turn = []
        for data in (data for data in places if data in sent):
            writer, count = data.split(b" ", 2)[:2]
            counts[writer] += 1
            out_of_turn += [data] * (int(count) != counts[writer])
        broken = {
            "differs": sorted(set(output) ^ set(first)),
            "misnumbered": [(a, b) for a, b in pairwise([0, *numbers]) if b <= a or (dense and b != a + 1)],
            "made up": sorted(places.keys() - sent),
            "twice": [data for data, times in Counter(data for _, data in output).items() if times > 1],
            "lost": sorted(confirmed.keys() - places.keys()),
            "moved": [data for data, number in places.items() if confirmed.get(data) not in (None, number)],
            "out of turn": out_of_turn,
        }
        found += [f"{kind}: {len(some)} at {name}, first {some[0]!r:.80}" for kind, some in broken.items() if some]
    return found
