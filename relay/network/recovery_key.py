"""A network's recovery key: its file, and its entry in the directory. The secret never reaches Redis."""

import secrets
from collections.abc import Sequence
from pathlib import Path

from relay.directory.writer import DirectoryWriter
from relay.federation.identity import KEY_BYTES, KEY_FILE_BYTES_MAX
from relay.store import keys
from relay.store.answers import answer_of
from relay.store.client import Store
from rmb_peer.protocol.directory.facts import Fact
from rmb_peer.protocol.directory.keys_fact import KEYS_PLACE, Keys
from rmb_peer.protocol.errors import BadSecret
from rmb_peer.protocol.secret import mini_secret, mnemonic_of
from rmb_peer.protocol.signatures import Ed25519Signer, Signer
from rmb_peer.registry.errors import RegistryRefused
from rmb_peer.runtime.configuration.setting_values import secret_text
from rmb_peer.runtime.display.error_text import without_wire_prefix
from rmb_peer.runtime.files.output_files import check_file_name, create_file
from rmb_peer.runtime.files.text_file import NotText, TooLarge, read_text_file


async def check_not_shared(store: Store) -> None:
    """Raise `RegistryRefused` if the network's relays share a px log."""
    if await answer_of(store.exists(keys.AGREED_POSITION)):
        raise RegistryRefused(
            "the relays of this network share a px log, so no recovery key can replace its key. If that is stolen, "
            "create a new network"
        )


def read_recovery_key(path: Path) -> Signer:
    """Read a key file or pipe, or raise `RegistryRefused`. Any mode will do, because removable media may have none."""
    try:
        return Ed25519Signer(mini_secret(secret_text(read_text_file(path, KEY_FILE_BYTES_MAX))))
    except OSError as error:
        raise RegistryRefused(f"cannot read the recovery key's file: {error.strerror}") from None
    except BadSecret as error:
        reason = without_wire_prefix(str(error))
        raise RegistryRefused(f"{path} holds no recovery key ({reason}): compare it with another copy") from None
    except (NotText, TooLarge):
        raise RegistryRefused(
            f"{path} holds no recovery key: it must be UTF-8 text with only the key's words"
        ) from None


def write_recovery_key(path: Path) -> Signer:
    """Write a new key to a new file, or raise `RegistryRefused`."""
    words = mnemonic_of(secrets.token_bytes(KEY_BYTES))
    try:
        check_file_name(path)
        create_file(path, f"{words}\n".encode())
    except OSError as error:
        raise RegistryRefused(f"cannot write {path}: {error.strerror}") from None
    return Ed25519Signer(mini_secret(words))


async def endorse(writer: DirectoryWriter, recovery: Signer) -> None:
    """Make a key the network's recovery key, or raise `RegistryRefused`."""
    if recovery.account in (writer.relay_key, writer.network.key):
        raise RegistryRefused("this relay holds that key, so it would leak with the others: use a new file")

    async def plan() -> Sequence[Fact]:
        network = writer.network.after(await writer.store.get([KEYS_PLACE]))
        if network.keys.recovery is not None:
            raise RegistryRefused("the network has just got a recovery key: run this again to compare it with the file")
        return [Keys.first(signer, recovery)] if (signer := network.signer()) else []  # the writer rejects the latter

    await writer.change(plan)
