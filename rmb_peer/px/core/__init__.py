"""The Multi-Paxos state machine, without I/O, clocks or randomness. DESIGN.md defines the rules R1 to R11."""
