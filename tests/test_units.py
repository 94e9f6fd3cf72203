"""Every size and duration flag and configuration key of rmb-peer, rmb-relay and px accepts units."""

import re
from argparse import Action, ArgumentParser, ArgumentTypeError, _SubParsersAction
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from relay.commands import COMMANDS as RELAY_COMMANDS
from relay.commands.run import parse_arguments
from rmb_peer.bridges.configuration import toml_settings
from rmb_peer.commands import COMMANDS, run
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.px import cli as px
from tests.support.command_lines import parser_of

_SIZE = re.compile(r"\b(bytes?|size)\b", re.IGNORECASE)
_DURATION = re.compile(r"\b(seconds|duration|days|age|timeout|interval|period|expires)\b|\w-s\b", re.IGNORECASE)
_SIZES = {"16MiB": 16 * 1024 * 1024, "1KiB": 1024}
_DURATIONS = {"7d": 604_800, "1min": 60, "2s": 2}
_DIFFERENT = {"--days", "--expires", "--relay-bytes"}  # see `test_flags_with_other_plain_numbers`


def _actions(parser: ArgumentParser) -> Iterator[Action]:
    for action in parser._actions:
        if isinstance(action, _SubParsersAction):
            for command in action.choices.values():
                yield from _actions(command)
        elif action.option_strings and action.nargs != 0:
            yield action


def _examples(action: Action) -> dict[str, int]:
    """Return values with units and their plain equivalents, if the flag's name or metavar implies a unit."""
    words = f"{action.option_strings} {action.metavar}"
    return _SIZES if _SIZE.search(words) else _DURATIONS if _DURATION.search(words) else {}


def _parsed(action: Action, text: str) -> object:
    """Return the flag's value, or None if it is out of range."""
    assert callable(action.type), action.option_strings
    with suppress(ArgumentTypeError):
        return action.type(text)
    return None


def _all_actions() -> list[Action]:
    lines = [["rmb-peer"], *(["rmb-peer", name] for name in COMMANDS if name != "px")]
    lines += [["rmb-relay"], *(["rmb-relay", name] for name in RELAY_COMMANDS)]
    parsers = [px.build_parser(), *(parser_of(line)[0] for line in lines)]
    return [action for parser in parsers for action in _actions(parser)]


def test_every_flag_accepts_units() -> None:
    """A value with a unit equals its plain number, and is rejected only if that is."""
    actions = [action for action in _all_actions() if _examples(action) and action.option_strings[-1] not in _DIFFERENT]
    assert len(actions) >= 30
    wrong = []
    for action in actions:
        with_units = [_parsed(action, text) for text in _examples(action)]
        if not any(with_units) or with_units != [_parsed(action, str(n)) for n in _examples(action).values()]:
            wrong.append(action.option_strings[-1])
    assert wrong == []


def test_flags_with_other_plain_numbers() -> None:
    """`--days` counts days, `--expires` requires a unit, and `--relay-bytes` is parsed with the bridge's file."""
    actions = {action.option_strings[-1]: action for action in _all_actions()}
    assert [_parsed(actions["--days"], text) for text in ("7d", "7")] == [7, 7]
    assert [_parsed(actions["--expires"], text) for text in ("7d", "7")] == [604_800, None]
    tables = {"relay-bytes": "16MiB", "s3": {"poll-s": "7d"}, "subscribe": {"buckets": [{"twin": 1, "bucket": "one"}]}}
    buckets = toml_settings.read({"bridge": tables}).buckets
    assert buckets is not None
    assert (buckets.subscribe[0].relay_bytes, buckets.poll_s) == (2**24, 604_800)


@pytest.mark.parametrize("program", ["rmb-peer", "rmb-relay"])
def test_every_configuration_key_accepts_units(program: str, tmp_path: Path) -> None:
    """A file with units gives the same configuration as one with plain numbers."""
    path = tmp_path / "settings.toml"

    def read(key: str, value: object) -> object:
        path.write_text(f"{key} = {value!r}")
        if program == "rmb-peer":
            return config_of(run.layers_of({"config": path}))
        return parse_arguments(["--config", str(path)], raises=True)

    for action in filter(_examples, _actions(parser_of([program])[0])):
        key = action.option_strings[-1].removeprefix("--")
        text, number = next(pair for pair in _examples(action).items() if _parsed(action, str(pair[1])))
        if action.nargs == 2:
            assert read(key, [5, text]) == read(key, [5, number]), key
        else:
            assert read(key, text) == read(key, number), key
