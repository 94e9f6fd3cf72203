"""The migration of settings files: the table of deleted settings. A file is never rewritten. No I/O."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from rmb_peer.runtime.configuration.setting_values import setting_name


class Retired(NamedTuple):
    """A deleted setting.

    Attributes:
        behaviour: what happens now.
        step: what to do if you relied on another behaviour.
    """

    behaviour: str
    step: str


RETIRED = {
    "cancel-wait": Retired(
        "scheduled messages always wait after a start while cancellations from the outage arrive",
        "give scheduled messages a `keep` that allows for that wait",
    ),
    "keep-children": Retired(
        "`serve` always lets a program's children finish",
        "let the program end a child that must not stay, or redirect that child's output",
    ),
    "keep-copies": Retired(
        "the copy of a one-way message always stays until that message ends",
        "let workers respond to one-way messages",
    ),
    "no-stream-status": Retired(
        "an HTTP response that needs a stream and cannot get one always gives error 502",
        "let clients expect 502 instead of 413",
    ),
    "pass-redirects": Retired(
        "a redirect that leaves the base URL always gives error 502",
        "give `serve --http` a base URL that includes the redirect's target",
    ),
    "pin-partner-names": Retired(
        "a rule for a partner's site always allows a new holder only after `twin accept`",
        "set `follow-names` to accept new holders at once",
    ),
    "select-one-command": Retired(
        "`failed_durable.selection` has either letters that never ran, or only those of one command",
        "let a script retry until no selection is left",
    ),
    "spare-changed-repeats": Retired(
        "a cancellation by uid always spares a repeat with a longer `keep`, or another time or ordering key",
        "cancel by key",
    ),
    "trailing-slash": Retired(
        "a request for /SITE/COMMAND always reaches the base URL without a final slash",
        "let clients write the slash: /SITE/COMMAND/",
    ),
    "wait-for-reader": Retired(
        "px always counts a line in a pipe as printed only once it has been read",
        "read the output while the member runs; it prints unread lines at its next start",
    ),
}


def migrated(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the content of a settings file without the retired keys, whatever their values."""
    return _without_retired(document, set())


def retired_warnings(document: Mapping[str, Any]) -> list[str]:
    """Return one warning for each key that `migrated` drops."""
    dropped: set[str] = set()
    kept = _without_retired(document, dropped)
    warnings = [_warning(name) for name in sorted(dropped)]
    if dropped and kept.get("allow") == []:  # `check-config` of 0.10.0 printed that beside these keys
        warnings[-1] += ". Unlike in 0.10.0, `allow = []` closes the site: delete that line too, if it should be open"
    return warnings


def _without_retired(table: Mapping[str, Any], dropped: set[str]) -> dict[str, Any]:
    def migrate(value: Any) -> Any:
        return _without_retired(value, dropped) if isinstance(value, dict) else value

    kept: dict[str, Any] = {}
    for key, value in table.items():
        if (name := setting_name(key)) in RETIRED:
            dropped.add(name)
        elif name == "serve":  # its keys are the flags of that command
            kept[key] = [*map(migrate, value)] if isinstance(value, list) else migrate(value)
        else:
            kept[key] = value
    return kept


def _warning(name: str) -> str:
    retired = RETIRED[name]
    return f"{name} is ignored: {retired.behaviour}. Remove it; if you relied on the opposite, {retired.step}"
