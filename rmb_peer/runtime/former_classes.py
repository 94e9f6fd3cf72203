"""The base of the adapters in `former/`, which keep the released constructor of a class."""

from abc import ABC


class Adapter(ABC):  # noqa: B024  # the metaclass is what asks `__subclasshook__`
    """Makes `isinstance` with a released name true for the objects that the product creates itself.

    Those belong to the current class. An adapter names that class as its first base, and this one as its second.
    """

    def __init_subclass__(cls, **options: object) -> None:
        super().__init_subclass__(**options)
        if Adapter in cls.__bases__:
            # Not inherited, because `Protocol` gives each subclass a hook of its own.
            cls.__subclasshook__ = classmethod(_includes)  # type: ignore[assignment]


def _includes(adapter: type, other: type) -> object:
    """Return true if `other` descends from the current class. A program's subclass of an adapter is an ordinary one."""
    return (Adapter in adapter.__bases__ and adapter.__bases__[0] in other.__mro__) or NotImplemented
