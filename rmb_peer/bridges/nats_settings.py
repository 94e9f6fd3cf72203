"""Reads how to reach and log in to NATS, for both forms of configuration."""

from rmb_peer.bridges.fields import Fields
from rmb_peer.bridges.nats.login import BadLogin, NatsLogin


def read_login(server: Fields, login: Fields, *, servers: str, user: str, file: str) -> NatsLogin:
    """The settings of a server.

    Args:
        server: the table with the servers and the files for TLS.
        login: the table with the login, which may be the same.
        servers, user, file: how this form calls the servers, the user's name and the credentials file.

    Raises:
        BadSetting: they cannot be used, or do not go together.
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
    )
    try:
        made.check()
    except BadLogin as error:
        raise server.wrong("", str(error)) from None
    return made
