"""Per-address rate limiting, with one token bucket per address in a bounded table. The caller supplies the time.

An IPv6 /64 counts as one address. All addresses in a /48 also share a limit that is eight times as high.

This module limits twin registrations, registry reads and writes (`relay/registry`), posts from other relays
(`federation/inbound/gate`; an authenticated relay has a bucket under its name), and lookups of relay keys
(`federation/peers`).
"""

from relay.limits.client_address import ipv6_block_of, site_of
from rmb_peer.runtime.lru import Lru
from rmb_peer.runtime.token_bucket import Bucket, Rate

ADDRESSES_MAX = 10_000
"""Maximum number of client addresses for which a rate limiter keeps a token bucket.

The least recently seen address is evicted. If it returns, it starts with a full bucket.
"""

SITES_PER_BLOCK = 8
"""Rate limit that all addresses in an IPv6 /48 share, as a multiple of the limit of one /64.

It is above 1 because a legitimate site may use many /64s. Without a shared limit, an attacker could use all 65,536.
"""

CROWD = 100
"""Rate limit that all addresses share, as a multiple of the limit of one address.

It applies only while the table of per-address token buckets is full, since evictions then reset buckets early.
"""


class AddressRates:
    """Rate limiter that allows each address `per_minute` actions per minute, with a burst of the same size."""

    def __init__(self, per_minute: float, addresses_max: int = ADDRESSES_MAX) -> None:
        assert per_minute >= 1
        self._rate = Rate(per_minute / 60, per_minute)
        self._block_rate = Rate(SITES_PER_BLOCK * per_minute / 60, SITES_PER_BLOCK * per_minute)
        self._global_bucket = Bucket(Rate(CROWD * per_minute / 60, CROWD * per_minute))
        self._addresses_max = addresses_max
        self._buckets: Lru[str, Bucket] = Lru(addresses_max)

    def take(self, address: str, now_s: float) -> float:
        """Count one action of an address if its rate limit allows it.

        Args:
            address: an IP address, or any other string that identifies the client.
            now_s: monotonic time in seconds.

        Returns:
            0 if the action is allowed, otherwise the seconds until the next one is.
        """
        return self.spend(address, 1, now_s)

    def spend(self, address: str, cost: float, now_s: float) -> float:
        """Apply an address's rate limit to an action: return 0 if it is allowed, else the seconds to wait.

        The action is allowed if each token bucket for the address holds at least one token. Then `cost` tokens are
        taken from each, even if the balance becomes negative. Otherwise nothing is taken.
        """
        buckets = [self._bucket(name, rate) for name, rate in self._limits_of(address)]
        if len(self._buckets) >= self._addresses_max:  # otherwise evictions would reset buckets early
            buckets.append(self._global_bucket)
        wait_s = max(bucket.wait_s(1, now_s) for bucket in buckets)
        if not wait_s:
            for bucket in buckets:
                bucket.spend(cost, now_s)
        return wait_s

    def charge(self, address: str, cost: float, now_s: float) -> None:
        """Take `cost` tokens from an address's token buckets for a past action, even if they go negative."""
        for name, rate in self._limits_of(address):
            self._bucket(name, rate).spend(cost, now_s)

    def _limits_of(self, address: str) -> list[tuple[str, Rate]]:
        """Return the name and rate of each token bucket that limits a client address: its own, and its IPv6 /48's."""
        site = site_of(address)
        block = ipv6_block_of(address)
        return [(site, self._rate)] if block is None else [(site, self._rate), (block, self._block_rate)]

    def _bucket(self, name: str, rate: Rate) -> Bucket:
        bucket = self._buckets.get(name) or Bucket(rate)
        self._buckets.put(name, bucket)
        return bucket
