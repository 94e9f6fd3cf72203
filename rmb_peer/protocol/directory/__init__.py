"""The signed directory of a named network: its entries, what they state, and how copies merge. No I/O."""
