"""Delivery of envelopes to sessions connected to this or another relay process."""
