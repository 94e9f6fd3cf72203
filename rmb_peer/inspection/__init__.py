"""Shows what a gateway's Redis holds, and changes no message.

Commands such as `where`, `status`, `queues` and `dead` use it. So does the running gateway, for its status page and its
metrics.
"""
