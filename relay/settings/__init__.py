"""The relay's settings: flags, environment, configuration file, and reloading at run time."""
