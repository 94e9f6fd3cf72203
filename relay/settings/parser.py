"""An argument parser that also reads a configuration file.

The file is TOML, and its keys are the flag names. Its entries are converted to command-line arguments and parsed. So
the file accepts exactly what the flags accept, and this module needs no list of the settings.
"""

import argparse
import difflib
import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NoReturn

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.configuration.arguments import SuggestingParser
from rmb_peer.runtime.configuration.setting_values import plain, several, switch, whole_number
from rmb_peer.runtime.configuration.settings import Settings, merge_layers, path_type, read_flags, read_toml

CONFIG_VARIABLE = "RMB_RELAY_CONFIG"

_NOT_SETTINGS = frozenset({"config", "help", "version"})
_NEVER_BLANK = ("network-key",)
"""Settings whose blank value is an error, because ignoring it would turn a guard off."""
_WAYS_INTO_A_NETWORK = ("network", "join", "join-file")
"""Settings whose blank value stands for an empty `--join`, because ignoring it could create an open relay."""
_REPEATABLE = ("_AppendAction", "_ExtendAction", "Several")


class WrongSetting(LocalError):
    """A flag or configuration key is invalid. The message names it and the expected value."""


class SettingsParser(SuggestingParser):
    """An argument parser whose usage errors can be caught.

    Attributes:
        raises: whether an error raises `WrongSetting`; by default it exits the program, as argparse does.
        file_entries: if set, what is used instead of the content of the configuration file.
    """

    raises = False
    file_entries: Mapping[str, Any] | None = None

    def error(self, message: str) -> NoReturn:
        """Report a usage error.

        Raises:
            WrongSetting: if `raises` is set.
            SystemExit: otherwise, with code 2.
        """
        if self.raises:
            raise WrongSetting(message)
        super().error(message)


def add_config_flag(parser: argparse.ArgumentParser) -> None:
    """Add the `--config` flag to `parser`."""
    parser.add_argument(
        "--config",
        type=path_type,
        metavar="FILE",
        help="settings in TOML, with the names of these flags; a flag wins; SIGHUP reads the file again "
        f"(variable: {CONFIG_VARIABLE})",
    )


def named_config() -> Path | None:
    """Return the configuration file that the environment names."""
    return Path(text) if (text := plain(os.environ.get(CONFIG_VARIABLE, ""))) else None


def read_settings(
    parser: SettingsParser,
    argv: Sequence[str] | None,
    either_or: Collection[tuple[str, str]] = (),
    *,
    variables: Sequence[str] = (),
) -> Settings:
    """Merge the defaults, the `--config` file and the flags into the effective settings.

    Args:
        parser: defines all settings.
        argv: arguments without the program name; those of the process by default.
        either_or: mutually exclusive settings, see `merge_layers`.
        variables: the flags that the environment stands for. They win over the file.

    Raises:
        WrongSetting: a flag or the file is invalid, and `parser.raises` is set.
        SystemExit: otherwise, with code 2; or 0 after help and version.
    """
    defaults = vars(parser.parse_args([]))
    flags = read_flags(parser, argv)
    path = flags.get("config") or named_config()
    file = {} if path is None else _read_file(parser, path)
    return merge_layers(
        defaults, [("file", file), ("environment", read_flags(parser, variables)), ("flag", flags)], either_or
    )


def _read_file(parser: SettingsParser, path: Path) -> dict[str, Any]:
    """Return the settings in a configuration file. Errors go to `parser.error`, prefixed with the path."""
    raises, parser.raises = parser.raises, True
    problem = ""
    given = dict[str, Any]()
    try:
        entries = read_toml(path) if parser.file_entries is None else parser.file_entries
        given = read_flags(parser, _words(parser, entries))
    except OSError as error:
        problem = f"{path}: cannot be read: {error.strerror}"
    except (ValueError, WrongSetting) as error:
        problem = f"{path}: {error}"
    finally:
        parser.raises = raises
    if problem:
        parser.error(problem)
    return given


def _words(parser: argparse.ArgumentParser, settings: Mapping[str, Any]) -> list[str]:
    """Convert the entries of a configuration file into the equivalent command-line arguments.

    Raises:
        WrongSetting: a key is unknown, or a value has an unsupported type.
    """
    actions = {
        option.removeprefix("--"): action
        for action in parser._actions
        for option in action.option_strings
        if option.startswith("--") and option.removeprefix("--") not in _NOT_SETTINGS
    }
    words: list[str] = []
    for key, value in settings.items():
        name = key.replace("_", "-").lower()
        action = actions.get(name)
        if action is None:
            near = difflib.get_close_matches(name, actions, n=1)
            hint = f"did you mean {near[0]!r}?" if near else "the settings are the flags of rmb-relay --help"
            raise WrongSetting(f"unknown setting {key!r}: {hint}")
        if (name, value) == ("public-metrics", "no-partners"):  # the default in files that 0.10.0 has printed
            continue
        if name in _WAYS_INTO_A_NETWORK and _without_blanks(value) is None:
            words.insert(0, "--join=")  # first, so that an invitation wins
        words += _words_of(name, action, value)
    return words


def _words_of(name: str, action: argparse.Action, value: Any) -> list[str]:
    flag = f"--{name}"
    if name not in _NEVER_BLANK and not isinstance(action.default, Path):  # an empty directory is the current one
        value = _without_blanks(value)
    if value is None:
        return []
    if isinstance(action, argparse.BooleanOptionalAction):  # `false` differs from no value
        [opposite] = set(action.option_strings) - {flag}
        return [flag if _times(name, value, is_switch=True) else opposite]
    if action.nargs == 0:  # a flag without a value: a boolean or a count
        return [flag] * _times(name, value, is_switch=action.const is not None)
    values = value if isinstance(value, list) else [value]
    texts = [_text_of(name, item) for item in values]
    if isinstance(action.nargs, int) and len(texts) == 1:
        texts = list(several(texts[0]))  # "5, 1000" for a flag that takes two values
    if action.nargs is not None:
        return [flag, *texts] if texts else []
    if len(texts) > 1 and type(action).__name__ not in _REPEATABLE:
        raise WrongSetting(f"{name} takes one value, not a list")
    return [f"{flag}={text}" for text in texts]


def _without_blanks(value: Any) -> Any:
    """Remove blank strings from a list; return None if the value itself is a blank string."""
    if isinstance(value, list):
        return [item for item in value if _without_blanks(item) is not None]
    return None if isinstance(value, str) and not plain(value) else value


def _times(name: str, value: Any, is_switch: bool) -> int:
    """Return how often a command-line flag must be given to have the effect of `value` in the configuration file.

    That is 0 or 1 for a boolean flag (`is_switch`), and up to 9 for a flag that counts its repetitions.
    """
    with suppress(ValueError):
        if isinstance(value, str):
            value = switch(value) if is_switch else whole_number(value)
    if isinstance(value, int) and 0 <= value <= (1 if is_switch else 9):
        return int(value)
    raise WrongSetting(f"{name} must be {'true or false' if is_switch else 'a small number'}")


def _text_of(name: str, value: Any) -> str:
    if isinstance(value, bool) or not isinstance(value, (str, int, float)):
        raise WrongSetting(f"{name} must be a string or a number, or a list of them where the flag takes several")
    return str(value)
