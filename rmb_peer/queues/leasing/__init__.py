"""Request leases: recovery of the requests that a worker has taken and not finished."""
