"""What a bridge is told: both forms of configuration become these values, and the same rules hold for both."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from urllib.parse import urlsplit

from rmb_peer.bridges.bucket_settings import BucketSettings, PublishedBucket, WantedBucket
from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.bridges.core.subjects import check_filter
from rmb_peer.bridges.errors import Readers
from rmb_peer.bridges.fields import BadSetting
from rmb_peer.bridges.message_server import Publication
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.rules import VERSION, Rules
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.bridges.subscription import CopyOptions
from rmb_peer.runtime.address import address_text
from rmb_peer.runtime.setting_values import listen_address

NETWORK = "rhio-default-network-1"
"""The network of those who name none, as in rhio."""

_STREAM = re.compile(r"[^\s.*>/\\]+")


@dataclass(frozen=True)
class Wanted:
    """Subjects of another author that are wanted here.

    Attributes:
        subject: filter with NATS wildcards.
        stream: the local stream that takes them; for people who look at the status.
        author: its key, where the configuration names one.
        twin: its twin, where the configuration names that.
        also: twins that may have stored the author's records, and are asked when the author is away.
        readers: twins to which the records are handed on.
        options: start, subject mapping and limits.
    """

    subject: str
    stream: str
    author: bytes | None = None
    twin: int | None = None
    also: tuple[int, ...] = ()
    readers: Readers = frozenset()
    options: CopyOptions = field(default_factory=CopyOptions)

    @property
    def source(self) -> str:
        """How people know the author."""
        return self.author.hex() if self.author is not None else f"twin {self.twin}"


@dataclass(frozen=True)
class DirectLinks:
    """Direct links, where the operator wants them.

    Attributes:
        listen: `HOST:PORT`; without host on all addresses, with port 0 on a free one.
        or_anywhere: whether another port will do when this one is taken.
        iroh_relays: URLs of iroh relays that lead to those who cannot be dialled.
        nodes: keys and addresses of others, `HOST:PORT`; used without relays.
    """

    listen: str = ":0"
    or_anywhere: bool = False
    iroh_relays: tuple[str, ...] = ()
    nodes: tuple[tuple[bytes, tuple[str, ...]], ...] = ()


@dataclass(frozen=True)
class BridgeSettings:
    """All of it.

    Attributes:
        network: bridges of another network are not answered.
        nats: the local server.
        publish: what others may read.
        subscribe: what is wanted here.
        relays: URLs of the relays that carry questions and answers. Without one there are direct links alone.
        registry: who is twin N; by default the one that the first relay offers.
        register: make or correct our own record; a bridge beside a gateway leaves that to the gateway.
        redis: keeps positions; without one they are in a file.
        data: folder of that file.
        http: where `/health` and `/metrics` are served; nowhere by default.
        direct: links without relays; none by default.
        buckets: of S3; none by default.
        relay_ticket_file: tickets for relays that ask for one, as for a gateway.
        sealed_only, least_format, most_format: what goes through relays, as for a gateway.
        rules: `allow` and `deny` of the gateway.
    """

    network: str = NETWORK
    nats: NatsLogin = field(default_factory=NatsLogin)
    publish: tuple[Publication, ...] = ()
    subscribe: tuple[Wanted, ...] = ()
    relays: tuple[str, ...] = ("ws://localhost:8080",)
    registry: str | None = None
    register: bool = False
    redis: str | None = None
    data: Path = Path("rmb-data")
    http: str | None = None
    direct: DirectLinks | None = None
    buckets: BucketSettings | None = None
    relay_ticket_file: Path | None = None
    sealed_only: bool = False
    least_format: int = 1
    most_format: int = 2
    rules: Rules = field(default_factory=Rules)

    @property
    def needs_nats(self) -> bool:
        """Whether anything is to be had from NATS."""
        return bool(self.publish or self.subscribe or (self.buckets is not None and self.buckets.events))

    def without_entries(self) -> "BridgeSettings":
        """Return the settings that need a restart: all but publications, subscriptions, rules and logins."""
        buckets = self.buckets
        if buckets is not None:
            buckets = replace(buckets, publish=(), subscribe=(), login=S3Login(buckets.login.endpoint))
        return replace(
            self, publish=(), subscribe=(), buckets=buckets, rules=Rules(), nats=NatsLogin(self.nats.servers)
        )

    def with_entries_of(self, other: "BridgeSettings") -> "BridgeSettings":
        """Return these settings with the entries, rules and logins of `other`; a login only for the same server."""
        buckets, others = self.buckets, other.buckets
        if buckets is None or others is None:
            buckets = others or (None if buckets is None else replace(buckets, publish=(), subscribe=()))
        else:
            login = others.login if others.login.endpoint == buckets.login.endpoint else buckets.login
            buckets = replace(buckets, publish=others.publish, subscribe=others.subscribe, login=login)
        nats = other.nats if other.nats.servers == self.nats.servers else self.nats
        return replace(
            self, publish=other.publish, subscribe=other.subscribe, buckets=buckets, rules=other.rules, nats=nats
        )

    def permits(self, twin: int, command: str) -> bool:
        """Whether the rules let a request through. Without an `allow` list, only readers get the version."""
        if command == VERSION and self.rules.allow is None and not self.may_know(twin):
            return False
        return self.rules.permits(twin, command)

    def may_know(self, twin: int) -> bool:
        """Whether a twin is told where we can be dialled: it may read something here."""
        offered: list[Publication | Wanted | PublishedBucket | WantedBucket] = [*self.publish, *self.subscribe]
        if self.buckets is not None:
            offered += [*self.buckets.publish, *self.buckets.subscribe]
        readers = [one.readers for one in offered]
        return any(several is None or twin in several for several in readers)


def check_listen(text: str) -> str:
    """Return an address to listen on; a port alone will do.

    Raises:
        ValueError: it is none.
    """
    return address_text(*listen_address(text))


def check_iroh_relay(text: str) -> str:
    """Return the URL of an iroh relay.

    Raises:
        ValueError: it is none.
    """
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname:
        raise ValueError(f"expected the URL of an iroh relay such as https://iroh.example.org, not {text[:200]!r}")
    return text


def check_stream(text: str) -> str:
    """Return the name of a stream.

    Raises:
        ValueError: the server would not take it.
    """
    if not _STREAM.fullmatch(text):
        raise ValueError(f"{text!r} is no name of a stream: dots, wildcards, slashes and blanks are not allowed")
    return text


def check_author(text: str) -> bytes:
    """An author's key.

    Raises:
        ValueError: it is none.
    """
    from nacl.bindings import crypto_core_ed25519_is_valid_point

    try:
        key = bytes.fromhex(text.removeprefix("0x"))
    except ValueError:
        key = b""
    if len(key) != AUTHOR_BYTES:
        raise ValueError(f"a public key has 64 hex digits, not {text[:80]!r}")
    if not crypto_core_ed25519_is_valid_point(key):
        raise ValueError(f"{text} is no ed25519 public key: is a digit wrong?")
    return key


def check_rules(publish: Sequence[Publication], subscribe: Sequence[Wanted], own: bytes | None = None) -> None:
    """See whether publications and subscriptions go together (spec bridge 6).

    Args:
        publish, subscribe: as configured.
        own: our author key, where it is known.

    Raises:
        BadSetting: they do not; the text names the entries.
    """
    for subject, count in Counter(one.subject for one in publish).items():
        check_filter(subject)
        if count > 1:
            raise BadSetting(f"the subject {subject} is published {count} times: keep one entry")
    for (source, subject), count in Counter((one.source, one.subject) for one in subscribe).items():
        check_filter(subject)
        if count > 1:
            raise BadSetting(f"{subject} of {source} is subscribed {count} times: keep one entry")
    if own is not None and any(one.author == own for one in subscribe):
        raise BadSetting(f"{own.hex()} is our own key: a bridge does not follow itself")
