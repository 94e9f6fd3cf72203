"""Listening sockets, TLS certificates, and the first checks of a new connection."""
