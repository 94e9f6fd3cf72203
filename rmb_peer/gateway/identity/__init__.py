"""Which site this gateway is: its twin, name, registry record and database."""
