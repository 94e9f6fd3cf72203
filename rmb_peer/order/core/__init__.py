"""What gateways write into the log of a px cluster, and read there. Pure."""
