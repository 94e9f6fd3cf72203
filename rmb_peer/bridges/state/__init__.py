"""Where a bridge saves its positions, and which of its files belong in a backup."""
