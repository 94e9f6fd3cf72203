"""The migration of settings files: the table of deleted settings and flags. A file is never rewritten. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from rmb_peer.runtime.configuration.setting_values import plain, setting_name, switch


class Retired(NamedTuple):
    """A deleted switch, or a deleted choice between numbers.

    Attributes:
        value: the value that is now the only behaviour; `None` if that serves every value.
        behaviour: what happens now.
        step: what to do if you relied on the other value.
        in_files: false for a flag that was no key of a settings file.
    """

    value: bool | int | None
    behaviour: str
    step: str
    in_files: bool = True


RETIRED = {
    "cancel-wait": Retired(
        None,
        "scheduled messages always wait after a start while cancellations from the outage arrive",
        "give scheduled messages a `keep` that allows for that wait",
    ),
    "keep-children": Retired(
        True,
        "`serve` always lets a program's children finish",
        "let the program end a child that must not stay, or redirect that child's output",
    ),
    "keep-copies": Retired(
        True,
        "the copy of a one-way message always stays until that message ends",
        "let workers respond to one-way messages",
    ),
    "no-stream-status": Retired(
        502,
        "an HTTP response that needs a stream and cannot get one always gives error 502",
        "let clients expect 502 instead of 413",
    ),
    "pass-redirects": Retired(
        False,
        "a redirect that leaves the base URL always gives error 502",
        "give `serve --http` a base URL that includes the redirect's target",
    ),
    "pin-partner-names": Retired(
        True,
        "a rule for a partner's site always allows a new holder only after `twin accept`",
        "set `follow-names` to accept new holders at once",
    ),
    "select-one-command": Retired(
        True,
        "`failed_durable.selection` has either letters that never ran, or only those of one command",
        "let a script retry until no selection is left",
    ),
    "spare-changed-repeats": Retired(
        True,
        "a cancellation by uid always spares a repeat with a longer `keep`, or another time or ordering key",
        "cancel by key",
    ),
    "trailing-slash": Retired(
        False,
        "a request for /SITE/COMMAND always reaches the base URL without a final slash",
        "let clients write the slash: /SITE/COMMAND/",
    ),
    "wait-for-reader": Retired(
        True,
        "px always counts a line in a pipe as printed only once it has been read",
        "read the output while the member runs; it prints unread lines at its next start",
    ),
    "skip-outdated": Retired(
        True,
        "`dead retry --all` always skips outdated letters",
        "retry such a letter by its id",
        in_files=False,
    ),
    "engine": Retired(  # of `rmb-peer bao`
        None,
        "there is only one implementation of BLAKE3",
        "install `numba` for speed, or exclude it to save memory",
        in_files=False,
    ),
    "report-problems": Retired(  # of `rmb-relay invite`
        True,
        "the sites of a network report their problems by default",
        "set `report-problems = false` at the site",
        in_files=False,
    ),
}


def migrated(document: Mapping[str, Any], file: object) -> tuple[dict[str, Any], list[str]]:
    """Return the content of the settings file named `file` without the retired keys, and the names of those.

    Raises:
        BadRequest: a key asks for a behaviour that is gone; the message names the step.
    """
    kept: dict[str, Any] = {}
    dropped: list[str] = []

    def migrate_table(table: Any) -> Any:
        if not isinstance(table, dict):
            return table
        table, names = migrated(table, file)
        dropped.extend(names)
        return table

    for key, value in document.items():
        if (name := setting_name(key)) in RETIRED and RETIRED[name].in_files:
            if not _is_harmless(value, RETIRED[name]):
                from rmb_peer.protocol.errors import BadRequest  # imports protobuf, which `--help` does not need

                raise BadRequest(f"{file}: {_text(key, name)}")
            dropped.append(name)
        elif name == "serve":  # its keys are the flags of that command
            kept[key] = [*map(migrate_table, value)] if isinstance(value, list) else migrate_table(value)
        else:
            kept[key] = value
    return kept, sorted(set(dropped))


def removal_note(names: Sequence[str]) -> str:
    """Return the line about the keys that `migrated` has dropped; empty if there are none."""
    return f"you can remove these settings, which are now built in: {', '.join(names)}" if names else ""


def retired_flag(arguments: Iterable[str]) -> str | None:
    """Return the error for the first retired flag among a command's unknown arguments."""
    for flag in (word.partition("=")[0] for word in arguments if word.startswith("--")):
        if (name := flag.removeprefix("--")) in RETIRED:
            return _text(flag, name)
        if (name := name.removeprefix("no-")) in RETIRED and RETIRED[name].value:  # --no-trailing-slash still exists
            return _text(flag, name)
    return None


def _is_harmless(value: Any, retired: Retired) -> bool:
    """An empty string counts as no value, as for any setting."""
    if retired.value is None or (isinstance(value, str) and not plain(value)):
        return True
    if not isinstance(retired.value, bool):
        return plain(str(value)) == str(retired.value)
    with suppress(ValueError):
        return switch(value) == retired.value
    return False


def _text(written: str, name: str) -> str:
    retired = RETIRED[name]
    return f"{written} no longer exists: {retired.behaviour}. Remove it; if you relied on the opposite, {retired.step}"
