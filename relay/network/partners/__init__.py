"""Partner networks: what this network shares with them, and what crosses the border."""
