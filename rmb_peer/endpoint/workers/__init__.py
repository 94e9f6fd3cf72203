"""Worker processes for signing, sealing, verifying and opening (`--workers`), for gateways that saturate one core.

`jobs` defines jobs and results, `frames` their wire format, `stage` their ordering and limits; these three do no I/O.
`worker` is the worker process, and `pool` starts, feeds and replaces the workers.

They are processes because py-sr25519-bindings holds the GIL during every call. This module imports nothing, so that a
worker does not load the gateway's dependencies.
"""

WORKERS_MAX = 64
"""Maximum number of worker processes; already more than the gateway's single event loop can supply with jobs."""
