"""Parsing of the NATS connection settings, both from our TOML file and from the configuration file of rhio, another
bridge.
"""

from rmb_peer.bridges.configuration.fields import Fields
from rmb_peer.bridges.nats.login import BadLogin, NatsLogin


def read_login(server: Fields, login: Fields, *, servers: str, user: str, file: str) -> NatsLogin:
    """Read and validate the NATS connection settings.

    Args:
        server: the configuration section with the servers and the TLS files.
        login: the section with the credentials, which may be the same section.
        servers, user, file: the names that this configuration file format uses for the servers, the user name and the
            credentials file.

    Raises:
        BadSetting: a setting is invalid or conflicts with another.
    """
    made = NatsLogin(
        servers=server.texts(servers) or NatsLogin.servers,
        user=login.text(user, None),
        password=login.secret("password"),
        token=login.secret("token"),
        nkey=login.text("nkey", None),
        credentials=login.path(file),
        ca=server.path("ca-file"),
        certificate=server.path("certificate-file"),
        key=server.path("key-file"),
        domain=server.text("domain", None),
        api_prefix=server.text("api-prefix", None),
        inbox_prefix=server.text("inbox-prefix", None),
        handshake_first=server.switch("handshake-first", False),
    )
    try:
        made.check()
    except BadLogin as error:
        raise server.wrong("", str(error)) from None
    return made
