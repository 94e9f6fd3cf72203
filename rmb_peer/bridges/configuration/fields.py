"""Typed access to configuration tables, with errors that name the invalid setting and its line."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Any, TypeVar

from rmb_peer.protocol.live_sets import LiveSet
from rmb_peer.runtime.configuration.config_tables import ConfigTable
from rmb_peer.runtime.configuration.setting_values import file_path, not_pasted, plain, several, switch, whole_number

T = TypeVar("T")
W = TypeVar("W", bound=str)

Lines = Mapping[str, int]
"""Line number of each value in the file, by its path such as `publish.nats_subjects[0].stream`."""


class BadSetting(ValueError):
    """An invalid setting; the message names its path in the configuration."""


class Fields(ConfigTable):
    """Typed reader for one table of a bridge's configuration file."""

    def __init__(self, values: object, place: str = "", lines: Lines | None = None) -> None:
        """Wrap `values`, one parsed table of a configuration file.

        `place` is the table's path in the configuration, and `lines` gives each value's line number; both are for error
        messages.

        Raises:
            BadSetting: `values` is not a table.
        """
        self.lines = lines or {}
        super().__init__({} if values is None else values, place)

    def wrong(self, name: str, why: str) -> BadSetting:
        """Return a `BadSetting` error that names the setting's path and line."""
        place = self._place_of(name)
        line = self.lines.get(key_of(place))
        return BadSetting(f"{place}{f' (line {line})' if line else ''}: {why}")

    def __contains__(self, name: str) -> bool:
        return self._by_key.get(key_of(name)) is not None

    def text(self, name: str, default: T) -> str | T:
        """Return a string setting without surrounding whitespace and quotes. Numbers are converted to strings."""
        value = self.secret(name)
        try:
            return default if value is None else plain(not_pasted(value)) or default
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def secret(self, name: str) -> str | None:
        """Return a string setting, such as a password, without surrounding whitespace but with any quotes kept."""
        value = self._take(name)
        if value is None or (isinstance(value, str) and not value.strip()):
            return None
        if isinstance(value, bool) or not isinstance(value, str | int | float):
            raise self.wrong(name, f"expected a string, not {_kind(value)}")
        return str(value).strip()

    def needed(self, name: str) -> str:
        """Return a required string setting, or raise `BadSetting` if it is missing."""
        value = self.text(name, None)
        if value is None:
            raise self.wrong(name, "is missing")
        return value

    def number(self, name: str, default: int, least: int = 0, most: int = 2**31) -> int:
        """Return an integer setting between `least` and `most`. Numeric strings are accepted."""
        value = self._take(name)
        if isinstance(value, str):
            value = plain(value)
        if value is None or value == "":
            return default
        try:
            number = int(value) if isinstance(value, int | str) and not isinstance(value, bool) else None
        except ValueError:
            number = None
        if number is None or not least <= number <= most:
            raise self.wrong(name, f"expected an integer from {least} to {most}, not {value!r}")
        return number

    def switch(self, name: str, default: bool) -> bool:
        """Return a boolean setting, given as a boolean or as a word such as `yes`."""
        value = self._take(name)
        if value is None:
            return default
        try:
            return switch(value)
        except ValueError as error:
            raise self.wrong(name, f"{error}, not {value!r}") from None

    def one_of(self, name: str, words: Sequence[W], default: W) -> W:
        """Return a setting that must be one of `words`, compared case-insensitively."""
        text = self.text(name, default).lower()
        for word in words:
            if word == text:
                return word
        raise self.wrong(name, f"expected {' or '.join(words)}, not {text[:80]!r}")

    def path(self, name: str) -> Path | None:
        """Return a path setting with `~` expanded to the home directory, or `None` if it is missing."""
        value = self.text(name, None)
        try:
            return None if value is None else file_path(value)
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def several(self, name: str) -> tuple[Any, ...]:
        """Return a list setting as a tuple; a single value counts as a list of one."""
        value = self._take(name)
        if value is None:
            return ()
        return tuple(value) if isinstance(value, list | tuple) else (value,)

    def numbers(self, name: str, expected: str = "numbers of twins") -> tuple[int, ...]:
        """Return a setting's positive integers, given as a list or separated by commas or whitespace; skip groups."""
        found: list[int] = []
        for value in self.several(name):
            if isinstance(value, LiveSet):
                continue
            try:
                found += map(whole_number, several(value) if isinstance(value, str) else [value])
            except ValueError:
                found.append(0)
            if 0 in found:
                raise self.wrong(name, f"expected {expected}, not {value!r}")
        return tuple(found)

    def texts(self, name: str) -> tuple[str, ...]:
        """Return a setting's non-empty strings, given as a list or separated by commas or whitespace."""
        found = self.several(name)
        for value in found:
            if not isinstance(value, str):
                raise self.wrong(name, f"expected strings, not {_kind(value)}")
        return several(found)

    def patterns(self, name: str) -> tuple[str, ...]:
        """Return a setting that lists glob patterns for object keys. A list element may contain spaces and commas.

        If the setting is one string instead of a list, it is split at commas. It is also split at spaces if every
        resulting word contains `*` or `?`.
        """
        found = self.several(name)
        if isinstance(text := self._take(name), str):
            words = several(text)
            found = words if all("*" in word or "?" in word for word in words) else tuple(plain(text).split(","))
        for value in found:
            if not isinstance(value, str):
                raise self.wrong(name, f'expected patterns such as "*.csv", not {_kind(value)}')
        return tuple(value.strip() for value in found if value.strip())

    def table(self, name: str) -> "Fields":
        """Return a nested table, which is empty if it is missing."""
        return Fields(self._take(name), self._place_of(name), self.lines)

    def tables(self, name: str) -> Iterator["Fields"]:
        """Yield each table of a setting that is a list of tables."""
        for place, value in enumerate(self.several(name)):
            yield Fields(value, self._place_of(f"{name}[{place}]"), self.lines)

    def checked(self, name: str, check: Callable[[str], T]) -> T:
        """Return a required string setting as converted by `check`, whose `ValueError` becomes `BadSetting`."""
        value = self.needed(name)
        try:
            return check(value)
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def all_checked(self, name: str, check: Callable[[str], T]) -> tuple[T, ...]:
        """Return the strings of an optional list setting, each converted by `check`, or raise `BadSetting`."""
        try:
            return tuple(check(value) for value in self.texts(name))
        except BadSetting:
            raise
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def unknown(self) -> list[BadSetting]:
        """Return an error for each unknown key in the table, suggesting the closest known name.

        A key is unknown if no method of this reader has been asked for it.
        """
        found = []
        for name in self._unread():
            near = get_close_matches(name, sorted(self._used), n=1)
            found.append(self.wrong(name, f"no such setting{f'; did you mean {near[0]}?' if near else ''}"))
        return found

    def refuse_unknown(self) -> None:
        """Raise `BadSetting` if the table has an unknown key, that is, a key that this reader was never asked for."""
        for wrong in self.unknown():
            raise wrong

    def _not_a_table(self, value: object) -> BadSetting:
        return self.wrong("", f"expected a table of settings, not {_kind(value)}")

    def _key(self, name: str) -> str:
        return key_of(name)


def key_of(name: object) -> str:
    """Normalize a setting name for comparison: lower case, with `-` replaced by `_`."""
    return str(name).strip().lower().replace("-", "_")


def _kind(value: object) -> str:
    names = {
        dict: "a table",
        list: "a list",
        str: "a string",
        bool: "true or false",
        int: "a number",
        float: "a number",
    }
    return names.get(type(value), type(value).__name__)
