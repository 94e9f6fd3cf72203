"""A gateway's use of its Redis database: connecting, retrying, and noticing a restore or a second gateway."""
