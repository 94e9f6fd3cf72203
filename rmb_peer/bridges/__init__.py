"""Bridges that replicate NATS streams and S3 buckets between sites. `app.py` connects the parts.

`messages/` copies streams, `kv/` checks the copies of KV buckets, and `objects/` copies S3 buckets. They reach their
servers through `nats/` and `s3/`, and other bridges through `transports/`. `core/` holds the logic that needs no I/O.
"""
