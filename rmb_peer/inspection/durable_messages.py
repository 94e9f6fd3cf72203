"""Descriptions of the durable messages that wait in a gateway's Redis. No I/O."""

import re
from collections.abc import Mapping

from rmb_peer.durable.backlog import WaitingMessage
from rmb_peer.durable.lanes import without_lane
from rmb_peer.protocol.site_names import is_site_label, twin_label
from rmb_peer.queues.codec.durable_fields import FILES_ORDERING_KEY
from rmb_peer.runtime.display.amounts import bytes_text
from rmb_peer.runtime.display.error_text import abridged, without_wire_prefix


def site_text(destination: int | str, names: Mapping[int, str]) -> str:
    """Return a destination's site name, or else `twin N`."""
    return destination if isinstance(destination, str) else names.get(destination, f"twin {destination}")


def with_names(text: str, names: Mapping[int, str]) -> str:
    """Add the site's name to each `twin N` in a text, if it is known and the text lacks it."""

    def named(found: re.Match[str]) -> str:
        name = names.get(int(found[2]))
        if name is None or re.search(rf"(?<![\w.-]){re.escape(name)}(?![\w-])", text):
            return found[0]
        return f"({name}, twin {found[2]}" if found[1] else f"{name} ({found[0]})"

    return re.sub(r"(\()?\btwin ([0-9]{1,10})\b", named, text)


def queue_label(site: str, twin: int | None) -> str:
    """Return the destination of a queue with both name and id, if both are known. `site` is from `site_text`."""
    return twin_label(twin, {twin: site}) if twin is not None and is_site_label(site) else site


def reason_text(error: str | None) -> str:
    """Return why messages wait, given the last error of their queue."""
    if not error:
        return "no error so far"
    return re.sub(f"^ordering key {FILES_ORDERING_KEY!r}: ", "messages with files: ", without_wire_prefix(error))


def failure_text(message: Mapping[str, object], reason: str, names: Mapping[int, str]) -> str:
    """Describe a dead letter by its reason, and by the command and destination that its JSON content has."""
    command = repr(message["cmd"]) if "cmd" in message else "a message"
    match message.get("dst"):
        case [int() | str() as destination] | (int() | str() as destination):
            command += f" for {site_text(destination, names)}"
    return f"{command[:200]} ({abridged(without_wire_prefix(reason), 300)})"


def files_text(size_bytes: int, sent_bytes: int) -> str:
    """Describe waiting files by their size, and by how much of that has arrived."""
    return f"{bytes_text(size_bytes)}, {100 * sent_bytes // size_bytes} % sent" if size_bytes else bytes_text(0)


def position_text(message: WaitingMessage, names: Mapping[int, str]) -> str:
    """Describe where a message waits, and why."""
    behind = f", behind {message.ahead} earlier" if message.ahead else ""
    file = f", with a file ({files_text(message.file.size_bytes, message.file.sent_bytes)})" if message.file else ""
    reason = reason_text(without_lane(message.error or ""))
    return f"stored here for {site_text(message.destination, names)}{behind}{file}: {reason}"
