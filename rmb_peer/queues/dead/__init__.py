"""Dead letters: their limits and totals, and the requests of departed sites."""
