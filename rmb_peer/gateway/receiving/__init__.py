"""The inbound path: from relays to the lists of services and callers."""
