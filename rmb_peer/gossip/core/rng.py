"""The subset of `random.Random` that the gossip protocol uses.

The protocol logic imports no random source; its caller passes in a seeded generator.
"""

from collections.abc import MutableSequence, Sequence
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class Rng(Protocol):
    """A source of randomness."""

    def random(self) -> float:
        """Return a random number in [0, 1)."""
        ...

    def shuffle(self, x: MutableSequence[Any]) -> None:
        """Shuffle a sequence in place."""
        ...

    def sample(self, population: Sequence[T], k: int) -> list[T]:
        """Return `k` distinct random elements."""
        ...

    def choice(self, seq: Sequence[T]) -> T:
        """Return one random element."""
        ...


def up_to(rng: Rng, population: Sequence[T], k: int) -> list[T]:
    """Return a random sample of `k` elements, or all elements in random order if there are fewer."""
    return rng.sample(population, min(k, len(population)))
