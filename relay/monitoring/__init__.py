"""Monitoring of the relay: Prometheus metrics, the end-to-end probe and readiness."""
