"""The campaign with operator actions and exhausted resources: `python -m tests.faults --operations`."""
