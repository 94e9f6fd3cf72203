"""Who may call which command."""
