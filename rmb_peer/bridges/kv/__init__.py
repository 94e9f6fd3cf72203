"""Comparison of NATS KV buckets and object stores with their copies, and repair of the copies (spec bridge 5.4)."""
