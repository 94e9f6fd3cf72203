"""A bridge's settings and their validation, shared by the TOML and rhio configuration formats."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from urllib.parse import urlsplit

from rmb_peer.bridges.configuration.bucket_settings import BucketPublication, BucketSettings, BucketSubscription
from rmb_peer.bridges.configuration.fields import BadSetting
from rmb_peer.bridges.configuration.rules import VERSION, Rules
from rmb_peer.bridges.configuration.subscription import CopyOptions, Publication
from rmb_peer.bridges.core.records import AUTHOR_BYTES
from rmb_peer.bridges.core.subjects import check_filter
from rmb_peer.bridges.core.succession import Scope
from rmb_peer.bridges.errors import Readers
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.bridges.s3.login import S3Login
from rmb_peer.protocol.live_sets import TwinSet, includes, listed
from rmb_peer.runtime.configuration.setting_values import listen_address
from rmb_peer.runtime.network.address import address_text

NETWORK = "rhio-default-network-1"
"""The default name of the network to which a bridge belongs, the same as in rhio (another bridge implementation).

A bridge rejects requests that carry another network name.
"""

_STREAM = re.compile(r"[^\s.*>/\\]+")

DATA_FILES = ("bridge.lock", "known-twins.db", "objects", "objects/*")
"""Glob patterns of what a bridge changes in place in its data directory."""


@dataclass(frozen=True)
class SubscriptionSettings:
    """Settings of a subscription that replicates subjects of a remote bridge into a local stream.

    Attributes:
        subject: filter with NATS wildcards.
        stream: the local stream that stores the messages; only shown in the status.
        author: the publisher's key, if configured.
        twin: the publisher's twin, if configured.
        also: other twins that may have copies of the messages, and are read while the publisher is offline.
        readers: twins that may read the replicated messages from this bridge.
        options: where to start in the remote stream, how to rename its subjects, and limits.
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
        """The display name of the remote publisher: its public signing key in hex if configured, else `twin N`."""
        return self.author.hex() if self.author is not None else f"twin {self.twin}"

    @property
    def scope(self) -> Scope:
        """Which messages the subscription selects, and under which subjects it stores them."""
        return Scope(self.subject, self.options.target_subject or self.subject)


@dataclass(frozen=True)
class DirectLinks:
    """Settings for connecting to other bridges directly over QUIC, instead of through an RMB relay.

    Attributes:
        listen: `HOST:PORT`; no host means all addresses, and port 0 any free port.
        or_anywhere: whether to use any free port if the port in `listen` is in use.
        iroh_relays: URLs of relay servers of the iroh QUIC library, which reach peers that cannot be dialled.
        nodes: public keys and `HOST:PORT` addresses of other bridges; used when there are no RMB relays.
        public: the `IP:PORT` that is forwarded to `listen`.
    """

    listen: str = ":0"
    or_anywhere: bool = False
    iroh_relays: tuple[str, ...] = ()
    nodes: tuple[tuple[bytes, tuple[str, ...]], ...] = ()
    public: str | None = None


@dataclass(frozen=True)
class WaitingEntry:
    """A subscription or durable publication with a site name that has no twin yet.

    Attributes:
        name: that site name.
        label: the entry, as the status calls it.
        needs_nats: whether it copies messages.
    """

    name: str
    label: str
    needs_nats: bool


@dataclass(frozen=True)
class BridgeSettings:
    """The complete configuration of a bridge.

    Attributes:
        network: the network name; requests from other networks are rejected.
        nats: the connection settings of the local NATS server.
        publish: the subjects that other bridges may read.
        subscribe: the remote subjects to replicate.
        relays: URLs of the relays that carry requests and responses. Without any, only direct links are used.
        registry: the twin registry; by default the one that the first relay offers.
        register: create or update this twin's registry record; a bridge beside a gateway leaves that to the gateway.
        redis: URL of the Redis that stores positions; without one they are stored in a file.
        data: the data directory, which holds that file.
        http: listen address for `/health` and `/metrics`; off by default.
        direct: settings for direct links; off by default.
        buckets: settings for S3 replication; off by default.
        relay_ticket_file: tickets for relays that require one, as for a gateway.
        sealed_only, least_format, most_format: envelope settings for relayed messages, as for a gateway.
        rules: the gateway's `allow` and `deny` rules.
        compression: whether stream batches and objects may be compressed, both when sending and when receiving.
        relay_pin, ca_file: the TLS keys and CAs by which relays are accepted, as for a gateway.
        metered: send less to relays and the registry while idle, as for a gateway.
        standby: run only while holding a lease, so that several processes can share the identity.
        follow_names: accept the new holder of a name, as for a gateway.
        configured_relays_only: add no relays of a named network, as for a gateway.
        configured_data: the data directory without `--data`, whose positions a standby takes over.
        waiting: the entries that wait for a site name. Such a subscription is not in `subscribe` or `buckets`.
    """

    network: str = NETWORK
    nats: NatsLogin = field(default_factory=NatsLogin)
    publish: tuple[Publication, ...] = ()
    subscribe: tuple[SubscriptionSettings, ...] = ()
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
    compression: bool = True
    metered: bool = False
    relay_pin: tuple[str, ...] = ()
    ca_file: Path | None = None
    standby: bool = False
    configured_relays_only: bool = False
    follow_names: bool = False
    configured_data: Path | None = None
    waiting: tuple[WaitingEntry, ...] = field(default=(), kw_only=True)

    @property
    def needs_nats(self) -> bool:
        """Whether the bridge needs a NATS connection: for publications, subscriptions or S3 events."""
        has_events = self.buckets is not None and self.buckets.events
        return bool(self.publish or self.subscribe or has_events or any(one.needs_nats for one in self.waiting))

    @property
    def _lease_servers(self) -> tuple[str, ...]:
        """The NATS servers that hold a standby's lease. A reload keeps them, or two processes could be active."""
        return self.nats.servers if self.standby and self.redis is None else ()

    def without_entries(self) -> "BridgeSettings":
        """Return a copy with only the settings that need a restart to change.

        Publications, subscriptions, access rules and credentials are removed.
        """
        buckets = self.buckets
        if buckets is not None:
            buckets = replace(buckets, publish=(), subscribe=(), login=S3Login(buckets.login.endpoint))
        nats = NatsLogin(self._lease_servers)
        return replace(self, publish=(), subscribe=(), waiting=(), buckets=buckets, rules=Rules(), nats=nats)

    def with_entries_of(self, other: "BridgeSettings") -> "BridgeSettings":
        """Return a copy that has the publications, subscriptions, access rules and credentials of `other`.

        This applies a reload. Credentials for S3, or for the NATS with the lease, are taken only for the same address.
        """
        buckets = self.buckets
        others = other.buckets
        if buckets is None or others is None:
            buckets = others or (None if buckets is None else replace(buckets, publish=(), subscribe=()))
        else:
            login = others.login if others.login.endpoint == buckets.login.endpoint else buckets.login
            buckets = replace(buckets, publish=others.publish, subscribe=others.subscribe, login=login)
        nats = other.nats if self._lease_servers in ((), other.nats.servers) else self.nats
        return replace(
            self,
            publish=other.publish,
            subscribe=other.subscribe,
            waiting=other.waiting,
            buckets=buckets,
            rules=other.rules,
            nats=nats,
        )

    def permits(self, twin: int, command: str) -> bool:
        """Return whether the access rules allow a twin to send a command.

        If no `allow` rules are configured, the version query `rmb.version` is still restricted to twins that may read a
        stream or bucket from this bridge.
        """
        if command == VERSION and self.rules.allow_for(twin) is None and not self.may_know(twin):
            return False
        return self.rules.permits(twin, command)

    def _offers(self) -> list[tuple[str, Readers]]:
        offers = [(f"stream {one.stream} {one.subject}", one.readers) for one in self.publish]
        offers += [(f"copy {one.source} {one.subject}", one.readers) for one in self.subscribe]
        if self.buckets is not None:
            for one in self.buckets.publish:
                offers.append((f"bucket {one.bucket} {one.prefix!r} {sorted(set(one.exclude))}", one.readers))
            offers += [(f"mirror {one.remote} {one.local}", one.readers) for one in self.buckets.subscribe]
        return offers

    def readable_by(self, twin: int) -> set[str]:
        """Return a label for each entry that has a twin among its readers."""
        is_guest = self.rules.live.is_guest(twin)
        return {what for what, who in self._offers() if includes(who, twin, is_guest=is_guest)}

    def canonical_access(self) -> list[object]:
        """Return the access rules and the readers of each entry, as JSON values that do not depend on their order."""
        readers = sorted(f"{what}: {who and listed(who)}" for what, who in self._offers() if who is None or who)
        return [readers, *(rules and rules.canonical() for rules in (self.rules.allow, self.rules.deny))]

    def may_know(self, twin: int) -> bool:
        """Return whether a twin may learn the addresses for connecting directly to this bridge.

        It may if it is allowed to read at least one of the bridge's publications or subscriptions.
        """
        return self.is_reader(twin, is_guest=self.rules.live.is_guest(twin))

    def is_reader(self, twin: int, *, is_guest: bool) -> bool:
        """Return whether an entry has a twin among its readers. `is_guest` says that it is a partner's site."""
        return any(includes(readers, twin, is_guest=is_guest) for readers in self._reader_lists)

    def allowed_ids(self) -> frozenset[int]:
        """Return the twins that `allow` and `readers` name, without the members of the network's groups."""
        readers = (one.ids if isinstance(one, TwinSet) else one or () for one in self._reader_lists)
        return frozenset(() if self.rules.allow is None else self.rules.allow.allowed_ids).union(*readers)

    @cached_property
    def _reader_lists(self) -> set[Readers]:
        """The distinct `readers` of all entries. A hub has a thousand entries, and checks every message."""
        offered: list[Publication | SubscriptionSettings | BucketPublication | BucketSubscription] = [
            *self.publish,
            *self.subscribe,
        ]
        if self.buckets is not None:
            offered += [*self.buckets.publish, *self.buckets.subscribe]
        return {one.readers for one in offered}


def check_listen(text: str) -> str:
    """Validate a listen address, `HOST:PORT` or only a port, and return it in normalized form.

    Raises:
        ValueError: the address is invalid.
    """
    return address_text(*listen_address(text))


def check_iroh_relay(text: str) -> str:
    """Validate the URL of an iroh relay and return it.

    Raises:
        ValueError: it is not an HTTP or HTTPS URL.
    """
    url = urlsplit(text)
    if url.scheme not in ("http", "https") or not url.hostname:
        raise ValueError(f"expected the URL of an iroh relay such as https://iroh.example.org, not {text[:200]!r}")
    return text


def check_stream(text: str) -> str:
    """Validate a NATS stream name and return it.

    Raises:
        ValueError: the server would reject the name.
    """
    if not _STREAM.fullmatch(text):
        raise ValueError(f"{text!r} is not a stream name: dots, wildcards, slashes and whitespace are not allowed")
    return text


def check_author(text: str) -> bytes:
    """Parse an author key from 64 hex digits.

    Raises:
        ValueError: the text is not a valid ed25519 public key.
    """
    from nacl.bindings import crypto_core_ed25519_is_valid_point

    try:
        key = bytes.fromhex(text.removeprefix("0x"))
    except ValueError:
        key = b""
    if len(key) != AUTHOR_BYTES:
        raise ValueError(f"a public key has 64 hex digits, not {text[:80]!r}")
    if not crypto_core_ed25519_is_valid_point(key):
        raise ValueError(f"{text} is not an ed25519 public key: is a digit wrong?")
    return key


def check_rules(
    publish: Sequence[Publication], subscribe: Sequence[SubscriptionSettings], own: bytes | None = None
) -> None:
    """Check that the stream publications and subscriptions do not conflict (spec bridge 6).

    Args:
        publish, subscribe: the configured entries.
        own: this bridge's author key, if known.

    Raises:
        BadSetting: they conflict; the message names the entries.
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
        raise BadSetting(f"{own.hex()} is this bridge's own key: a bridge cannot subscribe to itself")
