"""Inspection of a gateway's Redis.

Commands such as `where`, `status`, `queues` and `dead` use it. So does the running gateway, for its status page, its
metrics and the resending of dead letters.
"""
