"""`python -m tests.faults --partners`: two networks under faults, while what they share changes."""
