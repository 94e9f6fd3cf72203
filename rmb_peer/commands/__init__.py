"""The subcommands of `rmb-peer`: the file of each has its name, as in `call.py`.

Actions of a subcommand have files such as `twin_list.py`; `shared/` holds what several subcommands use. `serve` is
built from `serving/`, `dev` from `demo/`, `doctor` from `diagnostics/`. Each module has `main(argv) -> exit code` and
imports only what it needs, because commands run in shell loops.
"""

COMMANDS = {
    "run": "run the gateway (what no subcommand means, too)",
    "join": "take an invitation to a relay, and make everything that a gateway needs there",
    "dev": "start a whole network on this machine and send a message through it",
    "call": "send a request and print the answer",
    "serve": "answer requests with a program",
    "topic": "listen to a topic, or say something to everybody who does",
    "order": "send to a list that every gateway of a group has in the same sequence, or read it",
    "keys": "make a new identity, or show the public parts of one",
    "twin": "look up, make, change and list twins",
    "where": "show where a message is, or how it ended",
    "status": "show how the gateway is doing",
    "doctor": "look for what keeps messages from flowing, and say what to do",
    "queues": "show what waits in which list",
    "dead": "look after messages that could not be delivered",
    "backup": "write everything that a gateway keeps into a file, while it runs",
    "restore": "fill an empty store from such a file",
    "bridge": "carry NATS subjects between clusters",
    "service": "let systemd run a gateway, bridge or relay",
    "check-config": "say what flags, variables and configuration file amount to, and whether they are right",
    "completion": "print what makes a shell complete these commands, twins included",
    "px": "members that agree on one order of messages; the same as the command `px`",
    "bao": "build, check, cut, decode and repair verified content",
}
"""Name and one line of help; the module has the same name, with an underscore for a hyphen."""
