"""The setting `--redis-replicas N`. The Redis URL carries it to every client, as `?replicas=N`. No I/O."""

import re

from rmb_peer.store.url import is_embedded, normal_url

REPLICAS_MAX = 16
REPLICAS_VARIABLE = "RMB_REDIS_REPLICAS"

BY_SENTINELS = -1
"""The value for a Sentinel URL without the parameter. `replicas.required_replicas` gives its current meaning."""

REPLICAS_HELP = (
    "acknowledge nothing before N replicas of Redis have it, so that a failover loses nothing; "
    "without Sentinel, give their number (default: ?replicas=N in the URL; else 1 if Sentinels know two, or 0)"
)
NOT_EMBEDDED = "the embedded Redis has no replicas: give --redis URL, or remove --redis-replicas"

REPLICAS_FIELD = "redis_replicas"
"""The field of a gateway's status hash that tells `rmb-peer status` how many replicas the gateway waits for."""


def read_replicas(value: object) -> int:
    """Parse a number of replicas.

    Raises:
        ValueError: it is invalid.
    """
    text = str(value).strip()
    if not re.fullmatch("[0-9]{1,2}", text) or int(text) > REPLICAS_MAX:
        raise ValueError(f"the number of replicas must be from 0 to {REPLICAS_MAX}")
    return int(text)


def split_replicas(url: str) -> tuple[str, int]:
    """Return the normalised URL without the parameter `replicas`, and that parameter's value or default.

    Raises:
        ValueError: the URL or the value is invalid.
    """
    server, _, query = normal_url(url).partition("?")
    replicas = BY_SENTINELS if server.partition(":")[0].endswith("+sentinel") else 0
    others = []
    for parameter in filter(None, query.split("&")):
        name, _, value = parameter.partition("=")
        if name == "replicas":
            replicas = read_replicas(value)
        else:
            others.append(parameter)
    return f"{server}?{'&'.join(others)}" if others else server, replicas


def with_replicas(url: str, replicas: int | None) -> str:
    """Return a `redis` setting with its parameter `replicas` replaced; unchanged for `None`.

    Raises:
        ValueError: the URL is invalid, or it selects the embedded Redis and `replicas` is above 0.
    """
    if replicas and is_embedded(url):
        raise ValueError(NOT_EMBEDDED)
    if replicas is None or is_embedded(url):
        return url
    url = split_replicas(url)[0]
    return f"{url}{'&' if '?' in url else '?'}replicas={replicas}"


def has_replicas(url: str) -> bool:
    """Return whether a Redis URL has the parameter `replicas`."""
    return re.search("[?&]replicas=[0-9]+(&|$)", url) is not None
