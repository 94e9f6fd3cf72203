"""px: a replicated log based on Multi-Paxos. Every member outputs the same messages in the same order."""
