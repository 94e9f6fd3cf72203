"""Every short sequence of restores, purges, crashes and edits, run through the real `StreamCopy`."""
