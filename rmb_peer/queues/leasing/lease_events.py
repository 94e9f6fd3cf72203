"""Reporting to the log and to in-process listeners when a leased request is taken, requeued or given up."""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from rmb_peer.runtime.logs import event, get_logger

_LOG = get_logger("leases")


class LeaseStep(Enum):
    """The type of a lease event: the request is being processed, was requeued, or was given up."""

    IN_SERVICE = "in service"
    RETURNED = "returned"
    GIVEN_UP = "given up"


_LEVELS = {LeaseStep.IN_SERVICE: logging.DEBUG, LeaseStep.RETURNED: logging.WARNING, LeaseStep.GIVEN_UP: logging.ERROR}


@dataclass(frozen=True, slots=True)
class LeaseEvent:
    """An event in the life of a leased request.

    Attributes:
        step: the event type.
        uid: the request's id; `None` if the entry is not a request.
        command: the service's command.
        worker: the current or last worker; "" if unknown.
        detail: the attempt count and retry delay, or the reason, as text.
    """

    step: LeaseStep
    uid: str | None
    command: str
    worker: str
    detail: str = ""


_listeners: list[Callable[[LeaseEvent], None]] = []


def listen(listener: Callable[[LeaseEvent], None]) -> Callable[[], None]:
    """Call `listener` whenever this process reports that a leased request was taken, requeued or given up.

    Return a function that unregisters the listener.
    """
    _listeners.append(listener)
    return lambda: _listeners.remove(listener)


def report(happened: LeaseEvent) -> None:
    """Log that a worker took a request, or that the request was requeued or given up; also notify all listeners."""
    for listener in tuple(_listeners):
        listener(happened)
    event(
        _LOG, _LEVELS[happened.step], happened.step.value, uid=happened.uid, command=happened.command,
        worker=happened.worker, detail=happened.detail,
    )  # fmt: skip
