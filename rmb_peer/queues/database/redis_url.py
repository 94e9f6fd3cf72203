"""The default URL of a gateway's Redis, and the environment variable that overrides it."""

REDIS_DEFAULT = "redis://localhost:6379"
"""The default Redis URL (spec rmb 8.1)."""

REDIS_VARIABLE = "RMB_REDIS"
"""The environment variable that holds the URL of the gateway's Redis."""
