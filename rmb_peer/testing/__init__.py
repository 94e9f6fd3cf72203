"""Aids for an application's tests: fake clients, and pytest fixtures with a real relay and gateways."""
