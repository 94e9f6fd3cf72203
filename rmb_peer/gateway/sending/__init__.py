"""The outbound path: from the lists of local programs to relays, and the wait for responses."""
