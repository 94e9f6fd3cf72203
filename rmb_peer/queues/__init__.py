"""The gateway's Redis API for local programs: the lists, and the JSON messages in them (spec rmb 5)."""
