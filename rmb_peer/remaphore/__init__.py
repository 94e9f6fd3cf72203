"""remaphore: coordinate machines from the shell with signed messages over NATS. Wire compatible with the Go program.

`core` has the logic without I/O; the other modules drive it. This module imports nothing, because startup time matters
for a command in a shell loop.
"""
