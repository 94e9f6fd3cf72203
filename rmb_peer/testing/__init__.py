"""Pytest fixtures for testing services against a real relay and gateways on the local machine."""
