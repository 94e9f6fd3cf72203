"""Key management for sealed format 2: local prekeys, pins of peers, and prekey negotiation (spec sealed)."""
