"""Safe reading and writing of files: ownership, atomic replacement and syncing."""
