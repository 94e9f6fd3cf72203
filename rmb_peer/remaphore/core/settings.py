"""The data model of a remaphore configuration: this node's key pairs and its known peers (spec remaphore 6, 7, 9)."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from rmb_peer.remaphore.core.wildcards import matches

PUBLIC_BYTES = 32
PRIVATE_BYTES = 64
PUBLIC_CHARS_MAX = 44
"""Maximum length of a public key in base58; 32 bytes take 32 to 44 characters (spec remaphore 2)."""
PRIVATE_CHARS_MAX = 88
"""Maximum length of a private key in base58; 64 bytes take 64 to 88 characters (spec remaphore 2)."""

ANY_VERB = b"*"

BOUND_ANSWERS = b"bound-answers"
"""A special word in a peer's configured list of permitted message types (verbs), which enables a stricter check.

Replies from that peer are then accepted only if they carry the hash of the request that they answer. The Go
implementation of remaphore ignores this word.
"""


def allows(verbs: Sequence[bytes], verb: bytes) -> bool:
    """Return whether a key that is permitted to send the message types `verbs` may send the type `verb`.

    It may if the list contains `verb` or the wildcard `*` (spec remaphore 6).
    """
    return ANY_VERB in verbs or verb in verbs


@dataclass(frozen=True, slots=True)
class Identity:
    """One of this node's signing key pairs, with the verbs (message types) that it may send."""

    public: bytes
    private: bytes = field(repr=False)  # seed, then public key
    verbs: tuple[bytes, ...]
    consistent: bool = True  # whether the private key belongs to the public one


@dataclass(frozen=True, slots=True)
class Peer:
    """A remote node's name and public key, with the verbs (message types) that it may send."""

    destination: bytes
    public: bytes
    verbs: tuple[bytes, ...]

    @property
    def binds_answers(self) -> bool:
        """Whether this peer's replies are accepted only if they carry the hash of the request that they answer.

        Replies from the Go implementation of remaphore carry no such hash.
        """
        return BOUND_ANSWERS in self.verbs


@dataclass(frozen=True, slots=True)
class Settings:
    """A parsed remaphore configuration file."""

    servers: tuple[str, ...]
    credentials: str
    subject: str
    default_identity: bytes
    destination: bytes
    allow_skew_ns: int
    identities: tuple[Identity, ...]
    peers: tuple[Peer, ...]

    def identity(self, public: bytes) -> Identity | None:
        """Return this node's configured key pair (identity) with this public key, or `None`.

        Of duplicates, the first wins.
        """
        return next((identity for identity in self.identities if identity.public == public), None)

    def peer(self, public: bytes) -> Peer | None:
        """Return the configured remote node (peer) with this public key, or `None`. Of duplicates, the first wins."""
        return next((peer for peer in self.peers if peer.public == public), None)

    def expected(self, pattern: bytes) -> list[Peer]:
        """Return the peers expected to reply to a request: those whose name matches its destination `pattern`.

        They are in the order of the configuration file (spec remaphore 7).
        """
        return [peer for peer in self.peers if matches(pattern, peer.destination)]
