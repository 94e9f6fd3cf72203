"""NATS access for bridges: `connection` connects, `cursor` and `peeking` read a stream, `target` writes to one."""
