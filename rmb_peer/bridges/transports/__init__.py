"""How requests travel between bridges, and which of them are admitted."""
