"""The rules of connections, without I/O."""
