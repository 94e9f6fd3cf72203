"""The relay's HTTP routes and status page, and the draining of sessions at shutdown."""
