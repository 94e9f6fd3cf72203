"""Logins for applications, and the addresses at which they reach the embedded Redis."""
