"""The JSON of the Redis API, for the gateway and for local programs."""
