"""The `rhio` command: runs a bridge as a replacement for rhio, another replicator of NATS streams and S3 buckets.

It accepts that program's configuration file, key file, flags and environment variables.
"""

import argparse
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rmb_peer.commands.shared.command_line import EXIT_FAILED, EXIT_OK, EXIT_USAGE, complain, make_parser
from rmb_peer.runtime.configuration.setting_values import variable
from rmb_peer.runtime.configuration.settings import path_type
from rmb_peer.runtime.files.directory_owner import check_chosen_data, running_as_owner
from rmb_peer.runtime.processes.command import exit_quickly, run_command, start_quickly
from rmb_peer.runtime.processes.init_process import leave_process_1

if TYPE_CHECKING:
    from rmb_peer.bridges.configuration.settings import BridgeSettings
    from rmb_peer.protocol.identity import Identity

PROG = "rhio"
KEY_FILE = "private.key"
KEY_BYTES_MAX = 4096
LEVELS = {"ERROR": 0, "WARN": 0, "INFO": 0, "DEBUG": 1, "TRACE": 2}

_EPILOG = f"""\
Accepts rhio's configuration. Nodes link directly, which needs the extra direct; buckets need s3.
With one more key, `relay: wss://HOST`, messages go through a relay instead, and no port has to be open.
Only the file's `nodes` may read. To name others, or with a relay, set `readers`.
The key file holds 64 hex digits; PRIVATE_KEY may hold them instead. SIGHUP, or a change of the file, reloads the
publications and subscriptions.

examples:
  rhio -c config.yaml -k private-key.txt
  rhio -c config.yaml -k private-key.txt --check-config
  RHIO_RELAY=wss://relay.example.org rhio -c config.yaml

exit codes:
  {EXIT_OK}  shut down gracefully; with --check-config: the configuration is valid
  {EXIT_FAILED}  the bridge could not start
  {EXIT_USAGE}  wrong usage, or invalid settings
"""


def build_parser() -> argparse.ArgumentParser:
    """Build the `rhio` command's argument parser, with the flags of the program that it replaces (spec bridge 6)."""
    from rmb_peer import __version__

    parser = make_parser(
        PROG, "Replicate NATS streams and S3 buckets between sites, using rhio's configuration.", _EPILOG
    )
    add = parser.add_argument
    add(
        "-c",
        "--config",
        type=path_type,
        metavar="PATH",
        help="YAML file (default: config.yaml here, or in ~/.config/rhio)",
    )
    add("-p", "--bind-port", metavar="PORT", help="UDP port for direct links (default 9102); not used with a relay")
    add("-b", "--http-bind-port", type=int, metavar="PORT", help="port of /health and /metrics (default 3000)")
    add(
        "-k",
        "--private-key-path",
        type=path_type,
        metavar="PATH",
        help=f"file with the private key (default {KEY_FILE})",
    )
    add("-l", "--log-level", metavar="LEVEL", help="ERROR, WARN, INFO, DEBUG or TRACE")
    add("--check-config", action="store_true", help="validate the configuration and the key, print a summary, and exit")
    add("-V", "--version", action="version", version=f"rhio of rmb-peer {__version__}")
    return parser


def main(argv: list[str] | None = None) -> int:
    """Run `rhio` and return its exit code; the help lists the codes."""
    if argv is None:
        leave_process_1()
        start_quickly()
        exit_quickly()
    arguments = build_parser().parse_args(sys.argv[1:] if argv is None else argv)
    return run_command(lambda: _run(arguments))


def _run(arguments: argparse.Namespace) -> int:
    from rmb_peer.bridges.configuration import rhio_settings
    from rmb_peer.bridges.configuration.fields import BadSetting, Fields
    from rmb_peer.protocol.errors import BadRequest, LocalError
    from rmb_peer.runtime.logs import setup_logging

    def values() -> tuple[dict[str, Any], dict[str, int]]:
        read, lines = ({}, {}) if file is None else rhio_settings.load(file)
        flags = {
            name: getattr(arguments, name)
            for name in ("bind_port", "http_bind_port", "private_key_path", "log_level")
            if getattr(arguments, name) is not None
        }
        return {**read, **rhio_settings.from_environment(os.environ), **flags}, dict(lines)

    def settings() -> "BridgeSettings":
        return rhio_settings.read(*values())[0]

    try:
        file = rhio_settings.find_file(arguments.config)
        merged, lines = values()
        _, notes = rhio_settings.read(merged, lines)
        fields = Fields(
            {name: str(value) for name, value in merged.items() if name in ("log_level", "private_key_path")}
        )
        setup_logging(_debug(fields.text("log_level", "INFO")))
        for note in notes:
            complain(PROG, note)
        identity = _identity(fields.path("private_key_path"))
        if arguments.check_config:
            _check(settings(), identity)
            return EXIT_OK

        from rmb_peer.bridges.configuration.settings import DATA_FILES
        from rmb_peer.bridges.runner import run

        data = settings().data
        try:
            if file is not None and "data" in merged:
                check_chosen_data(file, data)
        except ValueError as error:
            raise BadSetting(f"{file} {error}") from None
        with running_as_owner(data, DATA_FILES):
            run(settings, identity, file, health_is_liveness=True)
    except (BadSetting, BadRequest) as error:
        complain(PROG, str(error))
        return EXIT_USAGE
    except LocalError as error:
        complain(PROG, str(error))
        return EXIT_FAILED
    return EXIT_OK


def _check(settings: "BridgeSettings", identity: "Identity") -> None:
    """Validate a bridge's settings as at startup, but without connecting.

    Print the bridge's public key and a summary of the settings.

    Raises:
        BadSetting: the settings are invalid.
    """
    from rmb_peer.bridges.configuration.preflight import check_configuration
    from rmb_peer.bridges.identity.signing_key import author_key

    author = bytes(author_key(identity).verify_key)
    check_configuration(settings, author)
    buckets = settings.buckets
    print(f"public key: {author.hex()}")
    print(f"network: {settings.network}, through {', '.join(settings.relays) or 'direct links'}")
    print(f"data directory: {settings.data}")
    print(f"subjects: {len(settings.publish)} published, {len(settings.subscribe)} subscribed")
    if buckets is not None:
        print(f"buckets: {len(buckets.publish)} published, {len(buckets.subscribe)} subscribed")
    print("the configuration is valid")


def _debug(level: str) -> int:
    """Convert a log level name to the verbosity for `setup_logging`: 0 info, 1 debug, 2 trace.

    For a list of filters such as `rhio=DEBUG`, the most verbose level wins.
    """
    words = level.upper().replace("=", ",").split(",")
    return max((LEVELS.get(word.strip(), 0) for word in words), default=0)


def _identity(path: Path | None) -> "Identity":
    """Load the bridge's identity from the environment variable PRIVATE_KEY, or else the key file `path` (spec bridge
    6).

    Raises:
        BadRequest: there is no usable key. The message includes no part of it.
    """
    from rmb_peer.bridges.identity.signing_key import read_seed
    from rmb_peer.protocol.errors import BadRequest
    from rmb_peer.protocol.identity import Identity

    data = (variable("PRIVATE_KEY") or "").encode()
    source = "PRIVATE_KEY"
    if not data:
        path, source = path or Path(KEY_FILE), str(path or KEY_FILE)
        try:
            with path.open("rb") as file:
                data = file.read(KEY_BYTES_MAX)
                if os.fstat(file.fileno()).st_mode & 0o044:
                    complain(PROG, f"{path} is readable by others: chmod 600 it")
        except OSError as error:
            raise BadRequest(f"cannot read the private key {path}: {error.strerror}") from None
    try:
        return Identity.from_mini(read_seed(data), "ed25519", os.urandom)
    except ValueError as error:
        raise BadRequest(f"{source} holds no private key: {error}") from None


if __name__ == "__main__":
    sys.exit(main())
