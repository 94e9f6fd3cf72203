"""A week in the life of examples/shops."""
