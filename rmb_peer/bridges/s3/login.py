"""S3 connection settings: endpoint, credentials and TLS."""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal
from urllib.parse import urlsplit

Addressing = Literal["auto", "path", "virtual"]
ADDRESSING: tuple[Addressing, ...] = ("auto", "path", "virtual")

_CONNECT_S = 10
_READ_S = 60


class BadS3Login(ValueError):
    """Invalid S3 connection settings. The message says what to change and contains no secret."""


@dataclass(frozen=True)
class S3Login:
    """The endpoint and credentials of an S3 server.

    Attributes:
        endpoint: URL of the server; AWS by default.
        region: the server's region name.
        access_key, secret_key, session_token: static credentials; without them, those of the profile, the `AWS_…`
            variables or the instance role are used.
        profile: a section of `~/.aws/credentials`.
        ca: CA certificates that verify the server; the system's by default.
        addressing: path-style or virtual-hosted bucket URLs; `auto` follows the AWS configuration, and otherwise uses
            path style for a custom endpoint.
    """

    endpoint: str | None = None
    region: str | None = None
    access_key: str | None = None
    secret_key: str | None = field(default=None, repr=False)
    session_token: str | None = field(default=None, repr=False)
    profile: str | None = None
    ca: Path | None = None
    addressing: Addressing = "auto"

    def check(self) -> None:
        """Validate the endpoint, the combination of credentials and the CA file.

        Raises:
            BadS3Login: a setting is invalid or conflicts with another.
        """
        if self.endpoint is not None:
            try:
                parts = urlsplit(self.endpoint)
                usable = parts.scheme in ("http", "https") and parts.hostname and (parts.port or 1)
            except ValueError:
                usable = False
            if not usable:
                raise BadS3Login(
                    f"{self.endpoint.rpartition('@')[2]!r} is not an S3 server URL: write http://host:port"
                )
        if (self.access_key is None) != (self.secret_key is None):
            raise BadS3Login("an S3 login needs access key and secret key")
        if self.session_token is not None and self.access_key is None:
            raise BadS3Login("a session token belongs to an access key and a secret key")
        if self.profile is not None and self.access_key is not None:
            raise BadS3Login("give one way to log in to S3, not a profile and an access key")
        if self.ca is not None and not self.ca.is_file():
            raise BadS3Login(f"there is no file {self.ca} with certificates for S3")

    def verify(self) -> None:
        """Validate the settings and the AWS configuration that they refer to, without sending any request.

        Raises:
            BadS3Login: the settings or the AWS configuration are invalid.
        """
        self.check()
        with _as_bad_login():
            session = self._session()
            profile = session.get_scoped_config()
            if "aws_access_key_id" in profile and "aws_secret_access_key" not in profile and self.access_key is None:
                raise ValueError("the AWS profile has an access key and no secret key")

    def client(self, connections: int) -> Any:
        """Create a thread-safe boto3 S3 client with a pool of `connections` connections.

        Raises:
            BadS3Login: a profile or region is missing.
        """
        import boto3
        from botocore.config import Config
        from botocore.handlers import validate_ascii_metadata

        config = Config(
            connect_timeout=_CONNECT_S,
            read_timeout=_READ_S,
            max_pool_connections=connections,
            retries={"mode": "standard", "total_max_attempts": 3},
            s3=None if self.addressing == "auto" else {"addressing_style": self.addressing},
            # Object data is verified by its hash tree; servers other than AWS reject the newer checksums.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        with _as_bad_login():
            session = self._session()
            for operation in ("PutObject", "CopyObject", "CreateMultipartUpload"):  # servers accept UTF-8 metadata
                session.unregister(f"before-parameter-build.s3.{operation}", validate_ascii_metadata)
            region = self.region or session.get_config_variable("region")
            named_ca = str(self.ca) if self.ca else session.get_config_variable("ca_bundle")
            return boto3.Session(botocore_session=session).client(
                "s3",
                region_name=region or (None if self.endpoint is None else "us-east-1"),
                endpoint_url=self.endpoint,
                aws_access_key_id=self.access_key,
                aws_secret_access_key=self.secret_key,
                aws_session_token=self.session_token,
                config=config.merge(Config(proxies_config=_proxy_settings(named_ca))),
                verify=named_ca or _system_ca(),
            )

    def _session(self) -> Any:
        from rmb_peer.bridges.s3.lean_session import lean_session

        session = lean_session()
        if self.profile is not None:
            session.set_config_variable("profile", self.profile)
        return session


def _system_ca() -> str | None:
    """Return the system's CA file, or `None` to leave the choice to botocore, which defaults to its own CA list."""
    return None if os.environ.get("REQUESTS_CA_BUNDLE") else ssl.get_default_verify_paths().cafile


def _proxy_settings(named_ca: str | None) -> dict[str, str] | None:
    """Return the settings with which botocore verifies an HTTPS proxy by a CA that the user has named, if any.

    botocore never sets `VERIFY_X509_STRICT`. But without these settings, urllib3 verifies the proxy, and sets it.
    """
    file = named_ca or os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("SSL_CERT_FILE")
    return {"proxy_ca_bundle": file} if file and Path(file).is_file() else None


@contextmanager
def _as_bad_login() -> Iterator[None]:
    from botocore.exceptions import BotoCoreError, ProfileNotFound

    try:
        yield
    except ProfileNotFound as error:
        name = error.kwargs["profile"]
        raise BadS3Login(f"there is no AWS profile {name!r}: add it to ~/.aws/credentials or ~/.aws/config") from None
    except (BotoCoreError, ValueError) as error:
        raise BadS3Login(f"S3 cannot be used: {' '.join(str(error).split())}") from None
