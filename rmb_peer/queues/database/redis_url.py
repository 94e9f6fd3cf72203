"""The default URL of a gateway's Redis, and the environment variable that overrides it."""

from rmb_peer.runtime.configuration.setting_values import variable

REDIS_DEFAULT = "redis://localhost:6379"
"""The default Redis URL (spec rmb 8.1)."""

REDIS_VARIABLE = "RMB_REDIS"
"""The environment variable that holds the URL of the gateway's Redis."""


def default_redis() -> str:
    """Return the Redis URL from `RMB_REDIS`, or else the default."""
    return variable(REDIS_VARIABLE) or REDIS_DEFAULT
