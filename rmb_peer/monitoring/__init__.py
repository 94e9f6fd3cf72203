"""Monitoring for gateway and relay: Prometheus metrics, a small HTTP server and the status page."""
