"""A seeded fault campaign for bridges: `python -m tests.faults.bridges`."""
