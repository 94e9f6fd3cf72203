"""Layered settings for gateway and relay: defaults, file, environment, flags. Later layers win.

This module only merges layers and reads TOML; the caller defines the settings and their types.
"""

import argparse
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from rmb_peer.runtime.configuration.quantities import read_duration, read_integer
from rmb_peer.runtime.configuration.setting_values import file_path, not_pasted, plain, several
from rmb_peer.runtime.configuration.toml_text import parse_toml
from rmb_peer.runtime.files.text_file import NotText, read_text_file

Value = TypeVar("Value")

CONFIG_BYTES_MAX = 1024 * 1024
"""Maximum size of a configuration file; a larger file indicates a wrong path."""

DEFAULT = "default"
"""The label shown as a setting's origin when no file, environment variable or flag sets it."""

_ACCUMULATING = ("_AppendAction", "_ExtendAction", "_CountAction", "Several")
_UNSET = object()


@dataclass(frozen=True, slots=True)
class Settings:
    """The effective settings, merged from defaults, file, environment and flags, and where each value came from.

    Attributes:
        values: one attribute per setting.
        origins: for each setting, the name of the source that set it, or `DEFAULT`.
    """

    values: argparse.Namespace
    origins: Mapping[str, str]


def merge_layers(
    defaults: Mapping[str, Any],
    layers: Iterable[tuple[str, Mapping[str, Any]]],
    either_or: Collection[tuple[str, str]] = (),
) -> Settings:
    """Merge settings from several sources (layers), such as file, environment and flags, over the defaults.

    Args:
        defaults: the value of each setting that no layer sets.
        layers: the name and values of each layer; later layers win.
        either_or: pairs of mutually exclusive settings. A layer that sets one setting of a pair resets the other to its
            default. The caller must check whether a single layer sets both.
    """
    values = dict(defaults)
    origins = dict.fromkeys(defaults, DEFAULT)
    for name, layer in layers:
        for pair in either_or:
            if not layer.keys().isdisjoint(pair):
                values |= {setting: defaults[setting] for setting in pair}
                origins |= dict.fromkeys(pair, DEFAULT)
        values |= layer
        origins |= dict.fromkeys(layer, name)
    return Settings(argparse.Namespace(**values), origins)


def flag_type(read: Callable[..., Value], *limits: float, **options: bool) -> Callable[[str], Value]:
    """Wrap the parser `read` as an argparse type that shows the message of its `LocalError` or `ValueError`.

    Surrounding whitespace and quotes are stripped before `read` is called. `limits` and `options` are passed on to it,
    as in `flag_type(read_integer, 1, 100)`.
    """

    def convert(text: str) -> Value:
        from rmb_peer.protocol.errors import LocalError  # imports protobuf, which `--help` does not need

        try:
            return read(plain(not_pasted(text)), *limits, **options)
        except (LocalError, ValueError) as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return convert


def list_type(read: Callable[[str], Value]) -> Callable[[str], tuple[Value, ...]]:
    """Wrap `read` as an argparse type for comma- or space-separated values; use it with the action `Several`."""
    return flag_type(lambda text: tuple(map(read, several(text) or ("",))))


def path_type(text: str) -> Path:
    """Parse a path argument for argparse, expanding `~` as `file_path` does."""
    try:
        return file_path(not_pasted(text))
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


class Several(argparse.Action):
    """An argparse action for a repeatable flag whose every occurrence may hold several values (see `list_type`).

    It collects all the values into one flat list.
    """

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: Any,
        option_string: str | None = None,
    ) -> None:
        """Append the values from one occurrence of the flag."""
        found = [item for group in (values if self.nargs else [values]) for item in group]
        setattr(namespace, self.dest, [*(getattr(namespace, self.dest) or ()), *found])


def read_positive(text: str) -> int:
    """Parse a positive integer.

    Raises:
        ValueError: `text` is not a positive integer.
    """
    return read_integer(text, 1)


def read_seconds(text: str, most_s: float) -> float:
    """Parse a duration from 0 to `most_s` seconds.

    Raises:
        ValueError: `text` is not a duration in that range.
    """
    return read_duration(text, 0, most_s)


def read_flags(parser: argparse.ArgumentParser, argv: Sequence[str] | None) -> dict[str, Any]:
    """Return only the settings given on the command line, without the parser's defaults.

    A flag whose value parses to None is included, unless it is a repeatable or counting flag.

    Args:
        parser: defines the flags and reports usage errors.
        argv: arguments without the program name; those of the process by default.
    """
    blank = {action.dest: None if type(action).__name__ in _ACCUMULATING else _UNSET for action in parser._actions}
    read = vars(parser.parse_args(argv, argparse.Namespace(**blank)))
    return {name: read[name] for name, unset in blank.items() if read[name] is not unset}


def read_toml(path: Path) -> dict[str, Any]:
    """Read a TOML configuration file.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is too large or not TOML; the message starts with "is", to follow the file name.
    """
    try:
        text = read_text_file(path, CONFIG_BYTES_MAX)
    except NotText as error:
        raise ValueError(f"is not TOML: {error.reason}") from None
    try:
        return parse_toml(text)
    except ValueError as error:
        raise ValueError(f"is not TOML: {error}") from None
