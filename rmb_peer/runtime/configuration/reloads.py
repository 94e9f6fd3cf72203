"""Live reloading of the configuration of a relay or gateway.

Old and new values are compared field by field. A component that can apply a new value registers with `on_change`, or
with `on_changes` for fields that must change together. A field without a handler needs a restart, which is logged.
Nested dataclasses are compared by their own fields, named `outer.inner`, unless a handler is registered for `outer`.
Files whose content changes under the same name, such as certificates, are reread through `on_reload`.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field, fields, is_dataclass, replace
from typing import Any, Generic, TypeVar

from rmb_peer.protocol.errors import LocalError
from rmb_peer.runtime.logs import event, get_logger

Config = TypeVar("Config")
Apply = Callable[[Any], None]

RELOAD_REMEDY = "correct the file, and reload it; do not restart before that, because an invalid file fails the start"


def reload_problems(failure: str) -> list[tuple[str, str]]:
    """Return a text and advice for a status, if the last reload has failed for the reason `failure`."""
    text = f"The changed settings were rejected, so the old rules still apply: {failure}"
    return [(text, RELOAD_REMEDY)] if failure else []


class NeedsRestart(Exception):
    """Raised by a callback that applies a changed setting, if the new value can only take effect after a restart."""


@dataclass(slots=True)
class ReloadResult:
    """The result of a configuration reload.

    Attributes:
        applied: the names of the settings whose new value is now in effect.
        restart: the names of the changed settings that take effect only after a restart.
        refused: the reason for each setting whose new value was rejected; the old value stays in effect.
        unconfirmed: whether a process has given no result.
    """

    applied: list[str] = field(default_factory=list)
    restart: list[str] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)
    unconfirmed: bool = False

    @classmethod
    def from_fields(cls, sent: Any) -> "ReloadResult":
        """Return the result that another process has sent as JSON. A malformed one is unconfirmed."""
        match sent:
            case {"applied": list(applied), "restart": list(restart), "refused": dict(refused)}:
                reasons = {name: str(reason) for name, reason in refused.items()}
                return cls([*map(str, applied)], [*map(str, restart)], reasons, bool(sent.get("unconfirmed")))
        return cls(unconfirmed=True)

    def add(self, other: "ReloadResult") -> None:
        """Include the result of another process of the same program."""
        self.applied += [name for name in other.applied if name not in self.applied]
        self.restart += [name for name in other.restart if name not in self.restart]
        self.refused |= other.refused
        self.unconfirmed |= other.unconfirmed


class Reloads(Generic[Config]):
    """The manager of configuration reloads: components register callbacks here that apply changed settings at run time.

    Attributes:
        config: the effective configuration: the initial one plus all changes applied since.
        failure: why the last reload was rejected, as a whole or in part; empty if it was not.
    """

    def __init__(self, config: Config, log_name: str = "relay") -> None:
        """Start from the initial configuration, a frozen dataclass. Changes are logged to the logger `log_name`."""
        self.config = config
        self.failure = ""
        self._ended = asyncio.Event()
        self._log = get_logger(log_name)
        self._appliers: dict[str, Apply] = {}
        self._groups: list[tuple[frozenset[str], Callable[[Config], None]]] = []
        self._always: dict[str, Callable[[], None]] = {}

    def on_change(self, name: str, apply: Apply) -> None:
        """Register a callback that puts a new value of one setting into effect when the configuration is reloaded.

        Args:
            name: the setting's field name, or `outer.inner` for a field of a nested dataclass.
            apply: receives the new value. It raises `LocalError`, `OSError` or `ValueError` to reject the value, and
                must then leave the old value in effect; or `NeedsRestart` if the value takes effect only after a
                restart.
        """
        self._appliers[name] = apply

    def on_changes(self, names: Collection[str], apply: Callable[[Config], None]) -> None:
        """Register one callback that applies new values for a group of settings that must change together on a reload.

        Args:
            names: the settings' field names, as in `on_change`.
            apply: called once per reload with the whole new configuration; may raise as in `on_change`.
        """
        self._groups.append((frozenset(names), apply))

    def on_reload(self, name: str, again: Callable[[], None]) -> None:
        """Register the callback `again` to run at every configuration reload, for example to reread a certificate file.

        It may raise as in `on_change`; `name` identifies the callback in the log.
        """
        self._always[name] = again

    def reload(self, read: Callable[[], Config]) -> ReloadResult | None:
        """Reread the configuration, and apply each changed setting by calling the callback registered for it.

        Args:
            read: returns the new configuration, or raises `LocalError` if it is invalid.

        Returns:
            which changes were applied, rejected or need a restart; None if the new configuration is invalid and nothing
            was changed.
        """
        try:
            new = read()
        except LocalError as error:
            event(self._log, logging.ERROR, "configuration not reloaded, the old one stays", reason=str(error))
            self.failure = str(error)
            self._ended.set()
            return None
        done = ReloadResult()
        known = self._appliers.keys() | {name for names, _ in self._groups for name in names}
        changes = dict(_changes(self.config, new, known))
        for names, together in self._groups:
            self._try_together({name: changes.pop(name) for name in names & changes.keys()}, together, new, done)
        for name, value in changes.items():
            apply = self._appliers.get(name)
            if apply is None:
                done.restart.append(name)
            elif self._try(name, lambda apply=apply, value=value: apply(value), done):  # type: ignore[misc]
                self.config = _with(self.config, name.split("."), value)
        for name, again in self._always.items():
            self._try(name, again, done)
        for name, reason in done.refused.items():
            event(self._log, logging.ERROR, "setting cannot be used, the old one stays", setting=name, reason=reason)
        self.failure = "; ".join(f"{name}: {reason}" for name, reason in done.refused.items())
        if done.restart:
            event(self._log, logging.WARNING, "settings changed that need a restart", settings=done.restart)
        event(self._log, logging.INFO, "configuration reloaded", settings=done.applied)
        self._ended.set()
        return done

    async def follow(self, on_result: Callable[[], None]) -> None:
        """Call `on_result` after reloads, also after rejected ones, until cancelled. There can be one follower."""
        while True:
            await self._ended.wait()
            self._ended.clear()
            on_result()

    def rejection(self) -> ReloadResult:
        """Return the result to report after `reload` has returned None."""
        return ReloadResult(refused={"settings": self.failure})

    def _try_together(
        self, changes: dict[str, Any], apply: Callable[[Config], None], new: Config, done: ReloadResult
    ) -> None:
        if not changes:
            return
        tried = ReloadResult()
        self._try("", lambda: apply(new), tried)
        names = sorted(changes)
        if tried.applied:
            done.applied += names
            for name in names:
                self.config = _with(self.config, name.split("."), changes[name])
        elif tried.restart:
            done.restart += names
        else:
            done.refused[", ".join(names)] = tried.refused[""]

    @staticmethod
    def _try(name: str, apply: Callable[[], None], done: ReloadResult) -> bool:
        try:
            apply()
        except NeedsRestart:
            done.restart.append(name)
        except (LocalError, OSError, ValueError) as error:
            done.refused[name] = str(error)
        else:
            done.applied.append(name)
            return True
        return False


def with_changes(config: Config, new: Config, names: Collection[str]) -> Config:
    """Return `config` with the values of `new` for `names`, which are as in `ReloadResult.applied`."""
    for name, value in _changes(config, new, names):
        if name in names:
            config = _with(config, name.split("."), value)
    return config


def _changes(old: Any, new: Any, taken_whole: Collection[str], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for item in fields(old):
        name = prefix + item.name
        before = getattr(old, item.name)
        after = getattr(new, item.name)
        if before == after and (before != () or type(before) is type(after)):  # an empty list may differ from none
            continue
        if name not in taken_whole and is_dataclass(before) and type(before) is type(after):
            yield from _changes(before, after, taken_whole, f"{name}.")
        else:
            yield name, after


def _with(config: Any, path: list[str], value: Any) -> Any:
    first, *rest = path
    return replace(config, **{first: _with(getattr(config, first), rest, value) if rest else value})
