"""One test for every way in which messages wait: a backlog meets a slow reader, and every program restarts."""
