"""The error for a request that needs a worker and finds none."""

NO_WORKER = 404
"""The error code for a request with the tag `need-worker` that no worker is there to take."""

NO_WORKER_TEXT = "no worker for '{}': check the command, or start its service; the request was not run"
