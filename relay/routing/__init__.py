"""Routing of envelopes: to a local twin, to another relay, or back to the sender as an error."""
