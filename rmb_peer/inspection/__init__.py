"""Inspection of a gateway's Redis for the commands `where`, `status`, `queues` and `dead`."""
