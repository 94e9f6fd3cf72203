"""The subcommands of `rmb-relay`, one module each. Without a subcommand, the relay runs.

Each module has `main(argv) -> exit code` and `build_parser()` and parses its own arguments, so that a command imports
only what it uses. A hyphen in a command's name is an underscore in its module's name.
"""

COMMANDS = {
    "status": "show the status of a running relay",
    "federation": "show and manage the messages queued for other relays",
    "invite": "create an invitation to this relay",
    "sites": "list the sites of a named network",
    "rename": "give a site another name",
    "group": "list the groups of sites, and change their members",
    "remove": "remove sites from the network for good",
    "history": "list who has changed what in a named network",
    "relays": "list the relays of a named network, or remove one",
    "promote": "make this relay the primary of its network",
    "partner": "connect this network with another one, and share sites with it",
    "backup": "back up a running relay to a file",
    "restore": "restore a backup into an empty Redis",
    "recovery-key": "create or check the offline key that can replace a leaked network key",
    "replace-key": "replace a network's signing key and this relay's keys after a leak",
    "twins": "list, add, suspend and delete the twins of this relay's registry",
    "check-config": "validate the configuration and print the effective settings",
    "reload": "apply changed settings to the running relay",
}
"""One line of help for each subcommand, by name."""

FOR_SITES = ("invite", "sites", "rename", "group", "remove", "history", "twins")
"""The subcommands that manage sites. The help lists them apart from those that operate relays."""


def module_of(name: str) -> str:
    """Return the unqualified name of the module that implements a subcommand."""
    return name.replace("-", "_")
