"""Replication of S3 buckets: publishing changes, serving object data and fetching it. See DESIGN.md."""
