"""Reads typed values out of a configuration, and says where each one stands when it cannot be used."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Any, TypeVar

from rmb_peer.runtime.setting_values import file_path, plain, several, switch, whole_number

T = TypeVar("T")
W = TypeVar("W", bound=str)

Lines = Mapping[str, int]
"""Where in the file a value begins, by its place such as `publish.nats_subjects[0].stream`."""


class BadSetting(ValueError):
    """A setting that cannot be used; the text names its place."""


class Fields:
    """One table of a configuration file.

    Attributes:
        place: where it stands in the file.
        values: as they were read.
    """

    def __init__(self, values: object, place: str = "", lines: Lines | None = None) -> None:
        """Read this table.

        Raises:
            BadSetting: it is no table.
        """
        self.place = place
        self.lines = lines or {}
        self._used: set[str] = set()
        if values is None:
            values = {}
        if not isinstance(values, Mapping):
            raise self.wrong("", f"expected a table of settings, not {_kind(values)}")
        self.values: Mapping[str, Any] = values
        self._by_key = {key_of(name): value for name, value in values.items()}

    def wrong(self, name: str, why: str) -> BadSetting:
        """An error that names the place of a setting."""
        place = f"{self.place}.{name}".strip(".") or "the file"
        line = self.lines.get(key_of(place))
        return BadSetting(f"{place}{f' (line {line})' if line else ''}: {why}")

    def __contains__(self, name: str) -> bool:
        return self._by_key.get(key_of(name)) is not None

    def text(self, name: str, default: T) -> str | T:
        """A text without blanks and quotes around it; numbers are taken as written."""
        value = self.secret(name)
        return default if value is None else plain(value) or default

    def secret(self, name: str) -> str | None:
        """The same for a text whose quotes may belong to it, such as a password."""
        value = self._take(name)
        if value is None or (isinstance(value, str) and not value.strip()):
            return None
        if isinstance(value, bool) or not isinstance(value, str | int | float):
            raise self.wrong(name, f"expected a text, not {_kind(value)}")
        return str(value).strip()

    def needed(self, name: str) -> str:
        """A text that has to be there."""
        value = self.text(name, None)
        if value is None:
            raise self.wrong(name, "is missing")
        return value

    def number(self, name: str, default: int, least: int = 0, most: int = 2**31) -> int:
        """A whole number; one that is written as text will do."""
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
            raise self.wrong(name, f"expected a whole number from {least} to {most}, not {value!r}")
        return number

    def switch(self, name: str, default: bool) -> bool:
        """True or false, or a word for it."""
        value = self._take(name)
        if value is None:
            return default
        try:
            return switch(value)
        except ValueError as error:
            raise self.wrong(name, f"{error}, not {value!r}") from None

    def one_of(self, name: str, words: Sequence[W], default: W) -> W:
        """One of a few words, in any letter case."""
        text = self.text(name, default).lower()
        for word in words:
            if word == text:
                return word
        raise self.wrong(name, f"expected {' or '.join(words)}, not {text[:80]!r}")

    def path(self, name: str) -> Path | None:
        """A path; `~` is the home folder."""
        value = self.text(name, None)
        try:
            return None if value is None else file_path(value)
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def several(self, name: str) -> tuple[Any, ...]:
        """A list; one value is a list of one."""
        value = self._take(name)
        if value is None:
            return ()
        return tuple(value) if isinstance(value, list | tuple) else (value,)

    def numbers(self, name: str, expected: str = "numbers of twins") -> tuple[int, ...]:
        """A list of whole numbers above 0, or one text with commas or blanks between them."""
        found: list[int] = []
        for value in self.several(name):
            try:
                found += map(whole_number, several(value) if isinstance(value, str) else [value])
            except ValueError:
                found.append(0)
            if 0 in found:
                raise self.wrong(name, f"expected {expected}, not {value!r}")
        return tuple(found)

    def texts(self, name: str) -> tuple[str, ...]:
        """A list of texts, or one text with commas or blanks between them; empty ones are left out."""
        found = self.several(name)
        for value in found:
            if not isinstance(value, str):
                raise self.wrong(name, f"expected texts, not {_kind(value)}")
        return several(found)

    def patterns(self, name: str) -> tuple[str, ...]:
        """Return a list of key patterns. Each element is one pattern, whatever spaces or commas it contains.

        A string in place of the list is split at commas, and at spaces if every word has a wildcard.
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
        """A table below this one; empty when it is missing."""
        return Fields(self._take(name), f"{self.place}.{name}".strip("."), self.lines)

    def tables(self, name: str) -> Iterator["Fields"]:
        """A list of tables."""
        for place, value in enumerate(self.several(name)):
            yield Fields(value, f"{self.place}.{name}[{place}]".strip("."), self.lines)

    def checked(self, name: str, check: Callable[[str], T]) -> T:
        """A text that has to be there, as `check` returns it; its `ValueError` gets the place."""
        value = self.needed(name)
        try:
            return check(value)
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def all_checked(self, name: str, check: Callable[[str], T]) -> tuple[T, ...]:
        """As `checked`, for a list that may be missing."""
        try:
            return tuple(check(value) for value in self.texts(name))
        except BadSetting:
            raise
        except ValueError as error:
            raise self.wrong(name, str(error)) from None

    def unknown(self) -> list[BadSetting]:
        """An error for each setting that nobody has asked for, with the nearest one that exists."""
        found = []
        for name in self.values:
            if key_of(name) not in map(key_of, self._used):
                near = get_close_matches(str(name), sorted(self._used), n=1)
                found.append(self.wrong(str(name), f"no such setting{f'; did you mean {near[0]}?' if near else ''}"))
        return found

    def refuse_unknown(self) -> None:
        """Raise the first error of `unknown`."""
        for wrong in self.unknown():
            raise wrong

    def _take(self, name: str) -> Any:
        self._used.add(name)
        return self._by_key.get(key_of(name))


def key_of(name: object) -> str:
    """A name as it is compared: letter case does not matter, nor whether words have `-` or `_` between them."""
    return str(name).strip().lower().replace("-", "_")


def _kind(value: object) -> str:
    names = {dict: "a table", list: "a list", str: "a text", bool: "true or false", int: "a number", float: "a number"}
    return names.get(type(value), type(value).__name__)
