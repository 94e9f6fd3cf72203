"""The Sans-I/O protocol core shared by the gateway and the relay.

Nothing in this package does I/O or reads the clock, the environment or a random source: the time, keys and random
bytes are arguments. It imports only the standard library, protobuf and the cryptography libraries.
"""
