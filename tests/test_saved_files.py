"""Every file that people write means the same, however an editor, a shell or a spreadsheet saves it.

A new kind of file gets a reader in `FILES`, and with it all ways of saving.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from relay.federation.identity import identity_in_file
from relay.settings.flags import parse_arguments
from relay.signin.admission import hash_of, read_admission
from rmb_peer.bridges.configuration import rhio_settings, toml_settings
from rmb_peer.bridges.identity.signing_key import read_seed
from rmb_peer.bridges.nats.login import NatsLogin
from rmb_peer.commands.shared.secret import read_secret
from rmb_peer.gateway.configuration.config import config_of
from rmb_peer.registry.file import FileRegistry
from rmb_peer.remaphore import config_file
from rmb_peer.remaphore.core import configuration
from rmb_peer.remaphore.core.credentials import CREDENTIALS_BYTES_MAX
from rmb_peer.remaphore.core.credentials import parse as parse_credentials
from rmb_peer.runtime.configuration.settings import read_toml
from rmb_peer.runtime.configuration.site_files import read_config_file
from rmb_peer.transport.tickets import Tickets
from tests.support.nats_login import make_operator

WORDS = "garage dad improve reunion girl saddle theory know label reason fantasy deputy"
SEED = "5ee70a7e7abdf7174178434eebd1d45a0c879086d19eebe175eb1d99e9f4feee"
RELAYS = ["wss://a.example.org", "wss://b.example.org:8443"]
CREDENTIALS = make_operator().credentials


def _twins(path: Path) -> Any:
    """What the registry holds; its reader is asynchronous."""

    async def get() -> Any:
        registry = FileRegistry(path)
        return [await registry.get(twin) for twin in (7, 8)]

    found = asyncio.run(get())
    assert None not in found
    return found


def _tickets(path: Path) -> Any:
    tickets = Tickets(path, RELAYS)
    return [tickets.of(url) for url in RELAYS]


TWINS = f"""
[[twins]]
id = 7
account = "{SEED}"
relays = ["a.example.org", "b.example.org"]

[[twins]]
id = 8
account = "{"ab" * 32}"
relays = []
"""

FILES: dict[str, tuple[str, str, Callable[[Path], Any]]] = {
    "settings of the relay": (
        "relay.toml",
        'domain = ["a.test", "b.test"]\nlisten = "127.0.0.1:0"\nlimit = [5, 1000]\nno-federation = true\n',
        lambda path: parse_arguments(["--config", str(path)], raises=True),
    ),
    "settings of the gateway": (
        "gateway.toml",
        f'relay = ["{RELAYS[0]}", "{RELAYS[1]}"]\nkey-type = "ed25519"\n\nworkers = 2\nno-update = true\n',
        lambda path: config_of([("file", read_config_file(path))]),
    ),
    "settings of the bridge": (
        "gateway.toml",
        'relay = "wss://a"\n[bridge.nats]\nserver = "nats://n"\n\n'
        '[[bridge.publish.subjects]]\nsubject = "plant.>"\nstream = "PLANT"\nreaders = [7, 8]\n',
        lambda path: toml_settings.read(read_toml(path)),
    ),
    "settings of rhio": (
        "config.yaml",
        "relay: wss://a\nnats:\n  endpoint: nats://n\n  credentials: {username: me, password: 0123}\n",
        lambda path: rhio_settings.read(*rhio_settings.load(path)),
    ),
    "settings of remaphore": (
        "remaphore.conf",
        configuration.show(configuration.example(bytes(32))) + "\n",
        lambda path: config_file.read(str(path))[:2],
    ),
    "mnemonic": ("me.mnemonic", f"{WORDS}\n", lambda path: read_secret(None, path)),
    "seed": ("me.key", f"0x{SEED}\n", lambda path: read_secret(None, path)),
    "key of a relay": ("relay.key", f"{WORDS}\n", lambda path: identity_in_file(path).public_key),
    "key of an author": ("private.key", f"{SEED}\n", lambda path: read_seed(path.read_bytes())),
    "registry": ("twins.toml", TWINS, _twins),
    "registry in JSON": (
        "twins.json",
        f'{{"twins": [\n{{"id": 7, "account": "{SEED}", "relays": ["a"]}},\n'
        f'{{"id": 8, "account": "{"ab" * 32}", "relays": []}}]}}\n',
        _twins,
    ),
    "tickets": ("tickets", "a.example.org s3cret\n\nb.example.org:8443 0ther\n", _tickets),
    "a single ticket": ("ticket", "s3cret\n", lambda path: Tickets(path, RELAYS[:1]).of(RELAYS[0])),
    "admitted twins": ("twins.txt", "7\n8\n", lambda path: read_admission("list", frozenset(), path, None).twins),
    "known tickets": (
        "tickets.txt",
        f"{hash_of('a').hex()}  -\n{hash_of('b').hex()}  -\n",
        lambda path: read_admission("ticket", frozenset(), None, path).tickets,
    ),
    "credentials of remaphore": (
        "me.creds",
        CREDENTIALS,
        lambda path: parse_credentials(config_file.read_file(str(path), CREDENTIALS_BYTES_MAX)),
    ),
    "credentials of the bridge": (
        "me.creds",
        CREDENTIALS,
        lambda path: str(NatsLogin(credentials=path).options()["user_credentials"]).split(),
    ),
}
"""By what it is: its name, a text of its kind, and what reads it."""

WITHOUT_COMMENTS = (
    *("mnemonic", "seed", "key of a relay", "key of an author", "registry in JSON"),
    *("credentials of remaphore", "credentials of the bridge"),
)

SAVED: dict[str, Callable[[str], bytes]] = {
    "UTF-8 with a byte order mark": lambda text: text.encode("utf-8-sig"),
    "UTF-16, as older PowerShell redirects": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16, big-endian": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "line ends of Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "line ends of old Macs": lambda text: text.replace("\n", "\r").encode(),
    "two kinds of line ends": lambda text: text.replace("\n", "\r\n", 1).encode(),
    "no line end at the end": lambda text: text.rstrip("\n").encode(),
    "empty lines around it": lambda text: f"\n\n{text}\n\n".encode(),
    "blanks at the ends of lines": lambda text: text.replace("\n", "  \n").encode(),
    "lines of blanks": lambda text: f"{text}   \n".encode(),
}

COMMENTS: dict[str, Callable[[str], bytes]] = {
    "a comment in other letters": lambda text: f"# Größe, Размер, 大小 ✅\n{text}".encode(),
    "a comment in an encoding of Windows": lambda text: f"# Größe\n{text}".encode("cp1252"),
}


CASES = [(kind, way) for kind in FILES for way in (*SAVED, *COMMENTS) if way in SAVED or kind not in WITHOUT_COMMENTS]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "way"), CASES)
def test_a_file_saved_again(tmp_path: Path, kind: str, way: str) -> None:
    """No misreading, no refusal."""
    name, text, read = FILES[kind]
    path = tmp_path / name
    path.touch(0o600)
    path.write_text(text)
    meant = read(path)
    path.write_bytes((SAVED | COMMENTS)[way](text))
    assert read(path) == meant
