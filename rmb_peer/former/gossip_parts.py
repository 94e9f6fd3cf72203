"""The released constructors of the parts of topics, with their defaults. The real classes require more."""

import asyncio
from collections import Counter
from collections.abc import Callable

from rmb_peer.endpoint.endpoint import Endpoint
from rmb_peer.former.defaults import ignore, never
from rmb_peer.gossip.core import membership
from rmb_peer.gossip.core.config import LinkConfig, Profile
from rmb_peer.gossip.core.failure_detector import FailureDetector
from rmb_peer.gossip.core.messages import PeerId, TopicId
from rmb_peer.gossip.core.rng import Rng
from rmb_peer.gossip.core.topic_machine import Sign, SubscribesTo, TopicMachine, Verify, no_subscriptions
from rmb_peer.gossip.envelopes import RelayRoute
from rmb_peer.gossip.signatures import SignatureVerifier
from rmb_peer.protocol.shares import ShareOf, share_of
from rmb_peer.registry.cached import CachedRegistry
from rmb_peer.runtime.former_classes import Adapter


class Envelopes(RelayRoute, Adapter):
    """A `RelayRoute` whose callbacks are assigned later."""

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(endpoint, arrived=ignore, lost=ignore, dated=ignore)


class HyParView(membership.HyParView, Adapter):
    """The released constructor."""

    def __init__(self, me: PeerId, topic: TopicId, profile: Profile, rng: Rng) -> None:
        super().__init__(me, topic, profile, rng, is_metered=never)


class Liveness(FailureDetector, Adapter):
    """The released constructor."""

    def __init__(self, config: LinkConfig) -> None:
        super().__init__(config, is_metered=never)


class Signatures(SignatureVerifier, Adapter):
    """A `SignatureVerifier` whose `received` is assigned later."""

    def __init__(
        self,
        registry: CachedRegistry,
        renew: Callable[[PeerId], None],
        tasks: asyncio.TaskGroup,
        counts: Counter[str],
        is_closed: Callable[[TopicId], bool] = never,
        share: ShareOf = share_of,
    ) -> None:
        super().__init__(registry, renew, tasks, counts, is_closed=is_closed, share=share, received=ignore)


class Topic(TopicMachine, Adapter):
    """The released constructor."""

    def __init__(
        self,
        me: PeerId,
        topic: TopicId,
        profile: Profile,
        rng: Rng,
        incarnation: int,
        sign: Sign | None,
        verify: Verify | None,
        subscribes_to: SubscribesTo = no_subscriptions,
    ) -> None:
        super().__init__(me, topic, profile, rng, incarnation, sign, verify, subscribes_to, is_metered=never)
