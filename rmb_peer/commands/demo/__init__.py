"""The implementation of `rmb-peer dev`: a local network of real processes, and a traced request through it."""
