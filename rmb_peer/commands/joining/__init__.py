"""The parts of `rmb-peer join`: the site directory, its ports, and the first connection to a relay."""

MNEMONIC = "me.mnemonic"
TICKET = "ticket"
STORE = "store"
AUTHORITIES = "ca.pem"
"""Names in a site directory: the mnemonic, the relay tickets, the embedded Redis's data, the CA certificates."""

STATUS_TOKEN = "status-token"  # noqa: S105  # a file name
"""The file in a site directory with the password of the status page."""

INVITATION_VARIABLES = ("RMB_INVITATION", "RMB_INVITATION_FILE")
"""The environment variables with a gateway's invitation, and with the name of a file that holds it."""
