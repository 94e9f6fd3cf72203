"""`rmb-relay check-config`: validates the flags, configuration file and referenced files, and prints the settings.

Nothing is started, so free ports and the connection to Redis are not checked.
"""

import asyncio

from relay.commands.common import EXIT_OK, EXIT_USAGE, complain
from relay.entrance.certificates import CertificateBad, Certificates
from relay.federation.identity import identity_in_file
from relay.limit_reload import admission_of
from relay.network_start import BLANK
from relay.settings.config import REGISTRY_HOSTED, REGISTRY_NONE, REGISTRY_PX, RelayConfig
from relay.settings.flags import build_parser as relay_parser
from relay.settings.flags import config_of, settings_of
from relay.settings.parser import SettingsParser
from rmb_peer.embedded.folder import folder_problem
from rmb_peer.monitoring.status_page.access import read_token
from rmb_peer.protocol.errors import BadRequest, LocalError
from rmb_peer.registry.checking import check_registry
from rmb_peer.runtime.configuration.shown_settings import lines_of

NAME = "check-config"

_EPILOG = """\
Accepts the flags of rmb-relay and reads the files that they name. Prints the settings as a configuration file; secrets
are masked. A line that begins with # is a setting that has no value.

examples:
  rmb-relay check-config --config /etc/rmb-relay.toml
  rmb-relay check-config --config /etc/rmb-relay.toml && systemctl reload rmb-relay

exit codes:
  0  the configuration is valid
  2  the configuration is invalid; the last line gives the reason
"""


def build_parser() -> SettingsParser:
    """Build the relay's own argument parser, with the help text of `check-config`."""
    parser = relay_parser()
    parser.prog = f"rmb-relay {NAME}"
    parser.description = "Validate the configuration and print the effective settings."
    parser.epilog = _EPILOG
    return parser


def main(argv: list[str]) -> int:
    """Run `rmb-relay check-config` and return its exit code; the help lists the codes."""
    parser = build_parser()
    parser.raises = True
    try:
        settings = settings_of(parser, argv)
        config = config_of(parser, settings.values)
        check_files(config)
        if config.network.is_blank:
            if _is_new(config):
                raise BadRequest(BLANK)
            complain(NAME, f"warning: unless this relay's data belongs to a network, it will report: {BLANK}")
    except LocalError as error:
        complain(NAME, str(error))
        return EXIT_USAGE
    for line in lines_of(parser, settings):
        print(line)
    return EXIT_OK


def _is_new(config: RelayConfig) -> bool:
    """Return whether the relay certainly has no data, which could place it in a network."""
    if config.redis_url or config.redis_cluster or config.registry.startswith(REGISTRY_PX):
        return False
    try:
        return not any(config.data_folder.iterdir())
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def check_files(config: RelayConfig) -> None:
    """Validate the files that a configuration refers to by loading them as the relay does at startup.

    Raises:
        LocalError: a file is unusable; the message names the file and the reason.
    """
    admission_of(config)
    if not (config.redis_url or config.redis_cluster) and (problem := folder_problem(config.data_folder)):
        raise BadRequest(problem)
    limits = config.limits
    if limits.tls_certificate is not None:
        try:
            Certificates(limits.tls_certificate, limits.tls_key)
        except CertificateBad as error:
            raise CertificateBad(f"--tls-cert: {error}") from None
    read_token(config.operating.status_token_file)
    if config.inbound.key_file is not None:
        identity_in_file(config.inbound.key_file)
    if config.registry.startswith(REGISTRY_PX):
        from relay.registry.replicated.member import member_settings

        member_settings(config.registry)
    elif not config.substrate and config.registry not in (REGISTRY_HOSTED, REGISTRY_NONE):
        asyncio.run(check_registry(config.registry))
