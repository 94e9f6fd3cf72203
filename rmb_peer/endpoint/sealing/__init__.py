"""Key management for format 2: local prekeys, peers' known prekeys, and prekey negotiation (spec sealed)."""
