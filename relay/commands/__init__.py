"""The subcommands of `rmb-relay`, one file each. No subcommand means: run the relay.

Each module offers `main(argv) -> exit code` and `build_parser()`, and parses its own arguments, so that a command
imports nothing that it does not use. A name with a hyphen is a module with an underscore.
"""

COMMANDS = {
    "status": "show the status of a running relay",
    "federation": "show and manage the messages queued for other relays",
    "invite": "create an invitation to this relay",
    "backup": "back up a running relay to a file",
    "restore": "restore a backup into an empty Redis",
    "twins": "list, add, suspend and delete the twins of this relay's registry",
    "check-config": "validate the configuration and print the effective settings",
}
"""Name and one line of help."""


def module_of(name: str) -> str:
    """The last part of the name of a subcommand's module."""
    return name.replace("-", "_")
