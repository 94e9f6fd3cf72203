"""The filter that selects which messages a remaphore receiver handles (spec remaphore 11 and 12).

It checks a message's uuid (a label chosen by the sender), verb (message type), sender and destination.
"""

from dataclasses import dataclass

from rmb_peer.remaphore.core.wildcards import matches
from rmb_peer.remaphore.core.wire import Message


@dataclass(frozen=True, slots=True)
class Filter:
    """The conditions that a message must all meet for a receiver to handle it. Empty conditions are ignored.

    Attributes:
        uuid: the label required in the message's uuid field (`-u`), converted as in spec remaphore 3.
        verbs: the accepted message types (`-v`). `*` is not a wildcard here.
        sender: the required public key of the sender (`-p`).
        own_name: this node's configured name, which the message's destination pattern must match.
        other_name: a name to match instead of `own_name` (`-D`).
        any_destination: accept every destination (`-d`).
    """

    own_name: bytes
    uuid: bytes = b""
    verbs: tuple[bytes, ...] = ()
    sender: bytes = b""
    other_name: bytes = b""
    any_destination: bool = False

    def passes(self, message: Message) -> bool:
        """Return whether a message has the uuid, verb (message type), sender and destination that the receiver asked
        for.
        """
        return (
            (not self.uuid or message.uuid == self.uuid)
            and (not self.verbs or message.verb in self.verbs)
            and (not self.sender or message.sender == self.sender)
            and self._addressed(message.destination)
        )

    def _addressed(self, destination: bytes) -> bool:
        if self.any_destination:
            return True
        if self.other_name:
            return destination == self.other_name or matches(destination, self.other_name)
        return matches(destination, self.own_name)

    def matched_name(self, destination: bytes) -> bytes | None:
        """Return which of this receiver's names (configured, or given with `-D`) matches a destination pattern.

        Return `None` if neither does. The receiver's command gets the name in `REMAPHORE_DESTMATCH`.
        """
        if matches(destination, self.own_name):
            return self.own_name
        if self.other_name and self._addressed(destination):
            return self.other_name
        return None
