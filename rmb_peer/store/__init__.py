"""Redis access: a pipelined client for hot paths, redis-py setup, URL parsing, and backup and restore."""
