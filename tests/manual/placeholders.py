"""What a reader would replace in an example: addresses, paths, secrets and ids."""

import re

RELAY = "127.0.0.1:8443"
OTHER_HOST = "127.0.1."
"""The first part of the address of every other machine."""

_CERTIFICATE = "--tls-cert fullchain.pem --tls-key privkey.pem"

VALUES = {
    "relay": RELAY,
    "hash": "0" * 64,
    "redis": f"redis://{OTHER_HOST}5:6379",
    "root": "",
}
"""Until a situation has set a value. The others have no default."""

PLACEHOLDERS = {
    # absolute paths; first, because other values have them
    r"(?<![\w./~}])(?=/(etc|var|usr|mnt|opt|srv|run|tmp|home|backups)\b)": "{root}",
    # secrets and ids
    r"\b(INVITATION|TEXT)\b|rmbjoin2Vh…": "{invitation}",
    r"\bpbpaste\b": "echo {invitation}",
    r"word word (\.\.\.|…)": "{mnemonic}",
    r"\bRELAY_TICKET\b": "{ticket}",
    r"sha256/…": "{pin}",
    r"\b731204958\b": "9",
    r"\bHASH\b|5ab0…": "{hash}",
    r"ae58…@192\.0\.2\.7:4711": "{iroh_node}",
    r"\bTICKET\b|lkyf…": "{iroh_ticket}",
    r"0c9a2f6e-[0-9a-f-]+": "{uid}",
    r"\b1760000000000-0": "{letter}",
    r"5EWpy8kzz8\w+": "{account}",
    # a scheduled message must be due within its `keep`
    # two relays on one machine, with the TLS that a reverse proxy would add
    r"--domain a\.example\.org": f"--domain 127.0.0.1:8081 --listen 127.0.0.1:8081 {_CERTIFICATE} --data a",
    r"--domain b\.example\.org": f"--domain 127.0.0.1:8082 --listen 127.0.0.1:8082 {_CERTIFICATE} --data b",
    r"\ba\.example\.org": "127.0.0.1:8081",
    r"\bb\.example\.org": "127.0.0.1:8082",
    r"--domain 203\.0\.113\.8:8443": "--domain 127.0.0.1:8446 --listen 127.0.0.1:8446 --data second",
    r"\b203\.0\.113\.8:8443": "127.0.0.1:8446",
    r"\b203\.0\.113\.7:9443": "127.0.0.1:9443",
    # other machines
    r"\b(relay\.example\.org|203\.0\.113\.7:8443)": "{relay}",
    r"\brelay2\.example\.org": "127.0.0.1:8445",
    r"redis://10\.0\.0\.5:6379": "{redis}",
    r"\b(10\.0\.0|192\.0\.2)\.": OTHER_HOST,
    r"\b(?<!\.)(\w+\.example\.(org|com)|relay(\.dev)?\.grid\.tf)|(?<=//)minio": "localhost",
    r"\bssh host ": "env -C {root}/host ",
    r"\bssh other-side ": "env -C {root}/sites/lisbon ",
    # remaphore's default is a file in /etc
    r"^remaphore(?= -v| --durable)": "remaphore -c right.conf",  # receivers
    r"^remaphore(?= -[rs])": "remaphore -c left.conf",
    r"(?<=^remaphore wait)|(?<=^remaphore check)|(?<=^remaphore lock)": " -c left.conf",
    # the test is root in its network, and this line has no sudo
    r"^(?=rmb-peer service show)": "unshare --user --map-user=65534 ",
    # each line has a terminal of its own
    r" &$": "",
}

_OUTSIDE = re.compile(r"\b[\w.-]+\.(org|com|net|io|tf|internal)\b(?![.\w])|\b(?!127\.|0\.0\.0\.0)\d+\.\d+\.\d+\.\d+")


def substitute(code, values):
    """Replace the placeholders. Fails if the address of another host is left."""
    for pattern, text in PLACEHOLDERS.items():
        if re.search(pattern, code):
            code = re.sub(pattern, text.format_map(VALUES | values), code)
    outside = _OUTSIDE.search(code)
    assert not outside, f"{outside[0]} needs a row in PLACEHOLDERS"
    return code
