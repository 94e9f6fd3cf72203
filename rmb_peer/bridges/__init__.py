"""Bridges that replicate NATS streams and S3 buckets between sites. `core` holds the logic that needs no I/O."""
