"""The subcommands of `rmb-peer`, each in a module or package of the same name, such as `send.py` or `twin/`.

Each has `main(argv) -> exit code` and imports only what it needs, because commands run in shell loops. `shared/` has
common helpers. The other packages have the parts of large commands: `serving/` of `serve`, `joining/` of `join`,
`tunnelling/` of `tunnels`, `systemd/` of `service`, `demo/` of `dev`, `diagnostics/` of `doctor`, and `bulk/` of
`cancel` and `dead`.
"""

GROUPS = {
    "set up and run a site": {
        "run": "run the gateway (the default command)",
        "join": "accept an invitation to a relay and set up a gateway for it",
        "exec": "run a program with the site's Redis in RMB_REDIS",
        "app": "give an application a Redis URL with its own login, or revoke it",
        "dev": "start a whole network on this machine and send a message through it",
        "service": "run a gateway, relay or other program as a systemd service",
        "check-config": "validate the configuration and print the effective settings",
        "reload": "apply changed settings to the running gateway",
        "completion": "print a shell completion script",
    },
    "send and receive messages": {
        "call": "send a request and print the response (RPC)",
        "send": "send a one-way message that waits for an offline site",
        "watch": "send each finished file of a folder to another site",
        "cancel": "cancel a request: remove it from its queue, or stop its handler",
        "serve": "handle requests by running a program, or store their files",
        "proxy": "let HTTP clients call the HTTP services of other sites",
        "forward": "let TCP clients connect to a TCP service of another site",
        "tunnels": "run the services, forwards and proxies of the settings in one process",
        "topic": "publish or subscribe to a topic",
        "order": "send to or read a totally ordered list shared by a group of gateways",
    },
    "sites and keys": {
        "peers": "list sites, and show which of them are online",
        "commands": "list the commands that you may call at a site",
        "twin": "show, create, update and list twins",
        "keys": "create, show, rotate, revoke and verify keys",
    },
    "inspect and repair": {
        "status": "show the status of the gateway",
        "doctor": "diagnose delivery problems and suggest fixes",
        "where": "trace a message and show its state or outcome",
        "queues": "show the backlog of each queue",
        "dead": "list, show, retry and purge dead letters",
        "backup": "back up a running gateway to a file",
        "restore": "restore a backup into an empty Redis",
        "repair": "repair the append-only file of a Redis that does not start",
    },
    "replicate data": {
        "bridge": "replicate NATS streams and S3 buckets between sites",
        "px": "run or manage a replicated log (Multi-Paxos); same as the `px` command",
        "bao": "build, check, cut, decode and repair verified content",
    },
}
"""The subcommands under their headings in `rmb-peer --help`."""

COMMANDS = {name: line for group in GROUPS.values() for name, line in group.items()}
"""One line of help for each subcommand, by name. A hyphen in the name is an underscore in the module's name."""
