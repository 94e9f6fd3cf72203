"""NATS access for bridges: `connection` connects, `cursor` and `peeker` read a stream, `target` writes to one."""
