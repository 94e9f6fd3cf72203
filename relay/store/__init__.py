"""The relay's connection to Redis or Valkey, its keys and its leases."""
