"""Applies a gateway's access rules and topic settings, and again whenever they or their site names change."""

from collections.abc import Callable, Collection

from rmb_peer.endpoint.gate import Gate
from rmb_peer.gateway.access import site_label, topic_members, topic_sites, twin_ids
from rmb_peer.gateway.config import GatewayConfig
from rmb_peer.gateway.name_refresher import NameRefresher
from rmb_peer.gossip.closed_topics import ClosedTopics
from rmb_peer.gossip.topics import Topics
from rmb_peer.registry.site_names import SiteNames
from rmb_peer.runtime.reloads import Reloads
from rmb_peer.store.handover import rules_digest
from rmb_peer.streaming.streams import Streams


class LiveRules:
    """The rules that are in force. They outlive the components, which a restart or a takeover creates again.

    Attributes:
        access: who may call what. A reload replaces the object.
        closed_topics: who may take part in which topics.
        topics: gets the changes of topic settings; `None` while the gateway does not run.
        refresher: resolves the site names in the rules. The caller runs it.
    """

    def __init__(self, reloads: Reloads[GatewayConfig], names: Callable[[], SiteNames | None]) -> None:
        """Follow the settings in `reloads`. `names` returns `None` until the gateway knows its twin.

        Raises:
            BadRequest: the file of topic tickets cannot be used.
        """
        config = reloads.config
        self.access = config.access
        self.closed_topics = ClosedTopics()
        self.topics: Topics | None = None
        self.refresher = NameRefresher(lambda: reloads.config.site_names(), lambda: self._apply_names(reloads.config))
        self._reloads = reloads
        self._names = names
        self._digest: tuple[GatewayConfig, ClosedTopics, str] | None = None
        self._enforced_at: tuple[Gate, int] | None = None
        reloads.on_changes(("allow", "deny", "group", "topic_members", "topic_peers"), self._apply_access)
        reloads.on_changes(("topic_ticket_file",), self._close_topics)
        if config.topic_members or config.topic_ticket_file:
            self._close_topics(config)

    def digest(self) -> str:
        """Return a digest of the rules in force, including the members and tickets of topics.

        Only the `names` table resolves site names, so the result does not depend on what the registry has reported.
        """
        config, closed = self._reloads.config, self.closed_topics
        if self._digest is None or self._digest[0] is not config or self._digest[1] is not closed:
            id_of = config.local_names.get
            access = config.access.resolved_by(id_of).canonical(with_names=config.known_commands_only)
            lists = topic_sites(config.topic_members, config.group)
            members = sorted((topic, sorted({site_label(one, id_of) for one in lists[topic]})) for topic in lists)
            tickets = [topic.hex() for topic in closed.ticket_ids]
            self._digest = config, closed, rules_digest([access, config.known_commands_only, members, tickets])
        return self._digest[2]

    def enforce_at(self, gate: Gate, own_twin: int) -> None:
        """Make `gate` enforce the access rules, including those of later reloads."""
        self._enforced_at = gate, own_twin
        self._apply_access(self._reloads.config)

    def permits(self, twin: int, command: str) -> bool:
        """Return whether the current rules let a twin call a command."""
        return self.access.permits(twin, command)

    def restrict(self, streams: Streams, own_twin: int) -> None:
        """End the streams of local services to callers that the current rules deny."""
        access = self.access
        streams.sent.restrict(lambda twin, command: twin == own_twin or access.permits(twin, command))

    def id_of(self, name: str) -> int | None:
        """Return the twin id of a site name, if it is known without a lookup."""
        return None if (names := self._names()) is None else names.peek_id(name)

    def _holders_of(self, name: str) -> Collection[int]:
        return () if (names := self._names()) is None else names.holders(name)

    def _apply_access(self, config: GatewayConfig) -> None:
        self.access = config.access.resolved_by(self.id_of, holders_of=self._holders_of)
        if (names := self._names()) is not None:
            self.refresher.use_groups(config, names)
        self._apply_names(config)
        self.refresher.wake()
        if self._enforced_at is not None and names is not None:
            self.access.enforce_at(*self._enforced_at)
            names.on_change()  # the mirror leaves out denied twins

    def _close_topics(self, config: GatewayConfig) -> None:
        self.closed_topics = config.closed_topics(self.id_of)
        self.refresher.wake()
        if self.topics is not None:
            self.topics.close_by(self.closed_topics)
        # Every reload reads the tickets and groups again.
        self._reloads.on_reload("closed topics", lambda: self._close_topics(self._reloads.config))

    def _apply_names(self, config: GatewayConfig) -> None:
        """Update the topic settings after they, or the twin id of a site name, have changed."""
        members = topic_members(config.topic_members, config.group, self.id_of)
        self.closed_topics = self.closed_topics.with_members(members)
        if self.topics is not None:
            self.topics.close_by(self.closed_topics)
            self.topics.use_peers(twin_ids(config.topic_peer_sites, self.id_of))
