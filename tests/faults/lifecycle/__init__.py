"""`python -m tests.faults --lifecycle`: seeded sequences of operator actions, judged by a model."""
