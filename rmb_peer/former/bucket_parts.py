"""The released constructors of a bridge's parts for buckets, with their defaults. These need the S3 client."""

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmb_peer.bridges.configuration.bucket_settings import BucketSettings
from rmb_peer.bridges.identity.authors import Authors
from rmb_peer.bridges.objects.audit import BucketComparison
from rmb_peer.bridges.objects.buckets import BucketManager
from rmb_peer.bridges.objects.change_feed import BucketChangeFeed
from rmb_peer.bridges.objects.local import LocalObjects
from rmb_peer.bridges.objects.rate_limit import ByteRateLimiter
from rmb_peer.bridges.objects.server import BucketServer
from rmb_peer.bridges.objects.sources import Ask
from rmb_peer.bridges.objects.subscriber_db import SubscribedBucket
from rmb_peer.bridges.s3.store import S3Store
from rmb_peer.former.defaults import at_once, never, with_defaults
from rmb_peer.runtime.former_classes import Adapter

if TYPE_CHECKING:
    from nacl.signing import SigningKey

_NO_GUESTS: dict[str, Any] = {"is_guest": never}


class Buckets(BucketManager, Adapter):
    """The released constructor."""

    def __init__(
        self,
        network: str,
        key: "SigningKey",
        settings: BucketSettings,
        data: Path,
        ask: Ask,
        is_direct: Callable[[int], bool],
        authors: Authors,
        messages: Callable[[], int] = int,
        **options: Any,
    ) -> None:
        options = with_defaults(options, _NO_GUESTS | {"is_held": None})
        super().__init__(network, key, settings, data, ask, is_direct, authors, messages, **options)


class ChangeFeed(BucketChangeFeed, Adapter):
    """The released constructor."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        defaults: dict[str, Any] = {"before_recording": at_once, "deletions": None}
        super().__init__(*arguments, **with_defaults(options, defaults))


class Comparison(BucketComparison, Adapter):
    """The released constructor."""

    def __init__(self, local: LocalObjects, notes: SubscribedBucket, lost: Callable[[int], None]) -> None:
        super().__init__(local, notes, lost, on_returned=None, on_occupied=None)


class ObjectServer(BucketServer, Adapter):
    """The released constructor."""

    def __init__(
        self, network: str, key: "SigningKey", store: S3Store, pace: ByteRateLimiter | None = None, **options: Any
    ) -> None:
        super().__init__(network, key, store, pace, **with_defaults(options, _NO_GUESTS))
