"""Embedded servers (Valkey, NATS, SeaweedFS) that ship as Python wheels and run as child processes on loopback.

Clients use them exactly like external servers.
"""
