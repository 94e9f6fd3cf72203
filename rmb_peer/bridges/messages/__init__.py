"""Replication of the messages of NATS streams. `streams.py` starts the publisher's and the subscriber's side."""
