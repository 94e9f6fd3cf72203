"""The base class for reading one table (section of key-value settings) of a configuration file."""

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
        """Wrap `values`, one parsed table (section) of a configuration file.

        `place` is the table's location in the file, such as `publish.nats_subjects[0]`, for error messages.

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
        """Return the location of the setting `name` in the configuration file, such as `outer.inner`, for error
        messages.

        If `name` is empty, return the location of this table.
        """
        return ".".join(part for part in (self.place, name) if part) or "the file"

    def _take(self, name: str, default: Any = None) -> Any:
        """Return the unconverted value of the setting `name`, or `default` if the table lacks it.

        The setting is marked as read, so that it is not later reported as unknown.
        """
        self._used.add(name)
        return self._by_key.get(self._key(name), default)

    def _unread(self) -> list[str]:
        """Return the names of the unknown settings in this section of the configuration, in file order.

        A setting is unknown if the program has not looked it up. These names are reported to the user.
        """
        used = set(map(self._key, self._used))
        return [str(name) for name in self.values if self._key(name) not in used]
