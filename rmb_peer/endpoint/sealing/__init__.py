"""Key management for format 2: local prekeys, peers' known prekeys, and requests for missing keys (spec sealed)."""
