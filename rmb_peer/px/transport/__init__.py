"""Authenticated connections between px members, over TCP or QUIC."""
