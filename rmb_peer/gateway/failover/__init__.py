"""Standby gateways, of which one at a time is active."""
