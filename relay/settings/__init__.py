"""The relay's settings: flags, environment, configuration file, and reloading at run time."""

from rmb_peer.runtime.former_names import keep_former_names

keep_former_names(__name__)
