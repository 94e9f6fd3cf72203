"""`rmb-relay recovery-key`: creates or checks the offline key with which a network replaces its signing key."""

import argparse
import json
import os
from collections.abc import Sequence
from pathlib import Path

from relay.commands.common import EXIT_OK, complain, make_parser
from relay.commands.network import EXIT_CODES, OpenNetwork, add_network_flags, run_in_network
from relay.commands.relay_locator import LOCATOR_HELP
from relay.network.recovery_key import check_not_shared, endorse, read_recovery_key, write_recovery_key
from relay.network.too_old import too_old, too_old_lines
from rmb_peer.protocol.directory.facts import SITES
from rmb_peer.protocol.directory.fields import COMMON
from rmb_peer.protocol.directory.state import Directory
from rmb_peer.protocol.signatures import Signer
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.settings import path_type

NAME = "recovery-key"

_EXAMPLES = f"""\
examples:
  rmb-relay recovery-key recovery.key           create it, at the primary
  rmb-relay recovery-key recovery.key --json    later: check the file, and list who could not follow a new key

Keep the file offline. If a relay's disk or backup leaks, `rmb-relay replace-key` needs it.
A network has one recovery key, which cannot be changed.
{EXIT_CODES}
{LOCATOR_HELP}"""

_KEEP_OFFLINE = (
    "keep two copies offline, and none on this machine or in its backups. Anyone with this key can take over the "
    "network, and it cannot be changed"
)


def main(argv: Sequence[str]) -> int:
    """Run `rmb-relay recovery-key` with the arguments after its name, and return the exit code."""
    return run_in_network(NAME, build_parser(), argv, _run, if_stopped=True)


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser of `rmb-relay recovery-key`."""
    parser = make_parser(NAME, "Create the network's recovery key, or check a copy of it.", _EXAMPLES)
    parser.add_argument("file", type=path_type, metavar="FILE", help="the key's file, which is never overwritten")
    parser.add_argument("--existing", action="store_true", help="use the key that is in FILE instead of a new one")
    add_network_flags(parser)
    return parser


async def _run(flags: argparse.Namespace, network: OpenNetwork) -> int:
    await check_not_shared(network.store)
    writer = network.writer
    path = flags.file
    name = writer.network.name
    keys = writer.network.keys
    if (recovery := keys.recovery) is None:
        await writer.check_primary()
        await endorse(writer, signer := _first_key(flags))
        recovery = signer.account
    else:
        _check_copy(path, name, recovery)
    is_new = keys.recovery is None
    directory = Directory()
    if not flags.json:
        print(f"{path} holds the {'new ' * is_new}recovery key of {name}; its public key is {recovery.hex()}")
    if is_new:
        complain(NAME, _KEEP_OFFLINE)
    for channel in (COMMON, SITES):
        await writer.store.catch_up(directory, channel)
    found = await too_old(network.store, directory)
    if flags.json:
        fields = {"network": name, "recovery_key": recovery.hex(), "created": is_new}
        print(json.dumps(fields | {"too_old": [one._asdict() for one in found]}))
    for line in too_old_lines(found):
        complain(NAME, line)
    return EXIT_OK


def _check_copy(path: Path, name: str, recovery: bytes) -> None:
    if not os.path.lexists(path):
        raise RegistryRefused(
            f"{path} does not exist, and {name} has a recovery key already, which cannot be changed. "
            "To check it, give its file"
        )
    if read_recovery_key(path).account != recovery:
        raise RegistryRefused(f"{path} holds another key than the recovery key of {name}: try another copy")


def _first_key(flags: argparse.Namespace) -> Signer:
    """Return the key to endorse. It is on disk first, because nobody could change a key whose secret is lost."""
    if Path(os.path.realpath(flags.file)).is_relative_to(os.path.realpath(flags.data)):
        raise RegistryRefused("a file in the relay's data directory would leak with it: choose another place")
    if flags.existing:
        return read_recovery_key(flags.file)
    if os.path.lexists(flags.file):
        raise RegistryRefused(
            f"{flags.file} exists, but this relay knows no recovery key. To use the key in it, as after an interrupted "
            "attempt or a restore, add --existing. Otherwise choose another name"
        )
    return write_recovery_key(flags.file)
