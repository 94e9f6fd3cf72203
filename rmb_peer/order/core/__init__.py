"""The format of the entries that gateways store in a px cluster's log. No I/O."""
