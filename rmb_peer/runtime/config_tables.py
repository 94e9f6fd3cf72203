"""The base class of readers for the nested tables of a configuration file."""

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any


class ConfigTable(ABC):
    """One table of a configuration file. It tracks which settings were read, so that the others can be reported.

    Subclasses convert the values and word the errors according to their file format.

    Attributes:
        place: the table's path in the file, such as `publish.nats_subjects[0]`; empty at the top level.
        values: the raw values.
    """

    def __init__(self, values: object, place: str) -> None:
        """Wrap the parsed table `values`, found at the path `place`.

        Raises:
            ValueError: `values` is not a table.
        """
        self.place = place
        if not isinstance(values, Mapping):
            raise self._not_a_table(values)
        self.values: Mapping[str, Any] = values
        self._by_key = {self._key(name): value for name, value in values.items()}
        self._used: set[str] = set()

    @abstractmethod
    def _not_a_table(self, value: object) -> ValueError:
        """Return the error to raise when the configuration file has `value` where a table of settings is expected."""

    def _key(self, name: str) -> str:
        """Return the lookup key for a setting's name: the name itself, unless a subclass normalizes its spelling."""
        return name

    def _place_of(self, name: str) -> str:
        """Return the path of a setting, or of this table if `name` is empty, as errors show it."""
        return ".".join(part for part in (self.place, name) if part) or "the file"

    def _take(self, name: str, default: Any = None) -> Any:
        """Return the raw value of a setting, and mark the setting as read."""
        self._used.add(name)
        return self._by_key.get(self._key(name), default)

    def _unread(self) -> list[str]:
        """Return the names of the settings that were not read, in file order."""
        used = set(map(self._key, self._used))
        return [str(name) for name in self.values if self._key(name) not in used]
