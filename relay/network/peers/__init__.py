"""Everything between the relays of a named network: joining, following, passing writes on, and moving."""
