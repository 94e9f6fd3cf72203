"""The I/O-free logic of remaphore: parsers for flags and configuration, the wire format, and message verification.

Callers pass in the current time and random values.
"""
