"""The gateway's status, metrics, health checks and status page."""
