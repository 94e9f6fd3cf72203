"""An S3 server, SeaweedFS or MinIO, and a minimal client that sends keys and metadata exactly as given."""

import http.client
import json
import shutil
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote, unquote_plus
from xml.etree import ElementTree

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.faults.bridges.processes import Host, Process, Unavailable, retry
from tests.support.ports import server_port

ACCESS_KEY = "bridge"
SECRET_KEY = "first-secret"
_COMPARED_HEADERS = ("content-type", "content-disposition", "cache-control", "x-amz-meta-")


class NotFound(Unavailable):
    """There is no such bucket or object."""


@dataclass(frozen=True, slots=True)
class Object:
    """A body with its metadata; header names are in lower case."""

    body: bytes
    headers: dict[str, str]

    @property
    def digest(self) -> str:
        return sha256(json.dumps(self.headers, sort_keys=True).encode() + self.body).hexdigest()[:16]


class _NoRoute(BaseHTTPRequestHandler):
    """Responds like a proxy that has lost its route to the server."""

    def do_GET(self) -> None:
        with suppress(OSError):
            self.rfile.read(0 if "Expect" in self.headers else int(self.headers.get("Content-Length", 0)))
            self.send_error(404)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def log_message(self, *_: object) -> None:
        pass


class S3Server:
    """What both servers have in common."""

    process: Process

    def __init__(self, host: Host) -> None:
        self.port = server_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self._login = Credentials("admin", SECRET_KEY)
        self._digests: dict[tuple[str, str], dict[tuple[str, str], str]] = {}

    def set_secret(self, secret: str) -> None:
        """Accept only this secret key from the bridge."""
        raise NotImplementedError

    def set_writable(self, bucket: str, is_writable: bool) -> None:
        """Accept or reject the bridge's uploads."""
        raise NotImplementedError

    @contextmanager
    def behind_broken_proxy(self) -> Iterator[None]:
        """Its address responds to every request with 404."""
        with self.process.offline(), ThreadingHTTPServer(("127.0.0.1", self.port), _NoRoute) as proxy:
            threading.Thread(target=proxy.serve_forever).start()
            try:
                yield
            finally:
                proxy.shutdown()

    @contextmanager
    def without_disk(self) -> Iterator[None]:
        """It runs on an empty directory, as if its disk were not mounted."""
        directory = self.process.log.with_suffix("")
        disk = directory.with_suffix(".disk")
        with self.process.offline():
            directory.rename(disk)
            directory.mkdir()
        retry(lambda: self.request("GET", "/"))
        yield
        with self.process.offline():
            shutil.rmtree(directory)
            disk.rename(directory)

    def request(
        self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None
    ) -> tuple[bytes, dict[str, str]]:
        signed = AWSRequest(method, self.url + path, data=body, headers=headers)
        S3SigV4Auth(self._login, "s3", "us-east-1").add_auth(signed)
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=20)
        try:
            connection.request(method, path, body, {name: value.encode() for name, value in signed.headers.items()})
            response = connection.getresponse()
            data = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"{self.process.name}: {error}") from None
        finally:
            connection.close()
        if response.status >= 300 and b"BucketAlready" not in data:
            failure = NotFound if response.status == 404 and b"NoSuch" in data else Unavailable
            raise failure(f"{self.process.name}: {method} {path}: {response.status} {data[:300]!r}")
        return data, {
            name.lower(): text.encode("latin-1").decode(errors="replace") for name, text in response.getheaders()
        }

    def put(self, bucket: str, key: str, content: Object) -> None:
        self.request("PUT", f"/{bucket}/{quote(key)}", content.body, content.headers)

    def get(self, bucket: str, key: str) -> Object:
        body, headers = self.request("GET", f"/{bucket}/{quote(key)}")
        return Object(body, {name: text for name, text in headers.items() if _is_compared(name)})

    def delete(self, bucket: str, key: str) -> None:
        self.request("DELETE", f"/{bucket}/{quote(key)}")

    def etags(self, bucket: str, prefix: str = "") -> dict[str, str]:
        """The keys below a prefix, with their ETags."""
        found, token = {}, ""
        query = f"encoding-type=url&list-type=2&prefix={quote(prefix, safe='')}"
        while True:
            page = ElementTree.fromstring(self.request("GET", f"/{bucket}?{token}{query}")[0])
            for entry in page.iterfind("{*}Contents"):
                found[unquote_plus(entry.findtext("{*}Key"))] = entry.findtext("{*}ETag")
            if page.findtext("{*}IsTruncated") != "true":
                return found
            token = f"continuation-token={quote(page.findtext('{*}NextContinuationToken'), safe='')}&"

    def read(self, bucket: str, prefix: str = "", *, use_cache: bool) -> dict[str, str]:
        """The digest of each object below a prefix, by the rest of its key, without the `.rhio/` below that prefix."""
        known = self._digests.get((bucket, prefix), {}) if use_cache else {}
        digests = {}
        for key, etag in self.etags(bucket, prefix).items():
            if not key.startswith(f"{prefix}.rhio/"):
                with suppress(NotFound):
                    digests[key, etag] = known.get((key, etag)) or self.get(bucket, key).digest
        self._digests[bucket, prefix] = digests
        return {key.removeprefix(prefix): digest for (key, _), digest in digests.items()}

    def snapshot(self, bucket: str, prefix: str = "") -> dict[str, Object]:
        """The objects below a prefix, with the bridge's own files for them."""
        objects = {}
        for key in self._keys(bucket, prefix):
            with suppress(NotFound):
                objects[key] = self.get(bucket, key)
        return objects

    def restore(self, bucket: str, prefix: str, snapshot: dict[str, Object]) -> None:
        for key in self._keys(bucket, prefix) - snapshot.keys():
            self.delete(bucket, key)
        for key, content in snapshot.items():
            self.put(bucket, key, content)

    def _keys(self, bucket: str, prefix: str) -> set[str]:
        return {key for key in self.etags(bucket) if key.removeprefix(".rhio/").startswith(prefix)}

    def create_bucket(self, bucket: str) -> None:
        self.request("PUT", f"/{bucket}")

    def delete_bucket(self, bucket: str) -> None:
        """Delete a bucket with its contents."""
        try:
            self.request("DELETE", f"/{bucket}", headers={"x-minio-force-delete": "true"})
        except NotFound:
            return


def _is_compared(name: str) -> bool:
    return name.startswith(_COMPARED_HEADERS) and not name.startswith("x-amz-meta-rhio")


class SeaweedFs(S3Server):
    """Its users are in a file that it reloads on SIGHUP."""

    def __init__(self, host: Host, name: str, program: Path) -> None:
        super().__init__(host)
        directory = host.directory / name
        directory.mkdir()
        self._users = directory.with_suffix(".json")
        self._write_users(SECRET_KEY, is_writable=True)
        words = [program, "-logtostderr=true", "server", "-filer", "-s3", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]
        words += [f"-dir={directory}", f"-s3.config={self._users}", "-volume.max=1000", "-master.telemetry=false"]
        words += ["-master.electionTimeout=1s", "-master.heartbeatInterval=300ms"]
        words += ["-s3.port.iceberg=0", "-s3.port.lance=0"]
        words += [f"-{part}.localSocket={name}/{part}.sock" for part in ("filer", "s3")]
        for part in ("master", "volume", "filer", "s3"):
            port, grpc_port = self.port if part == "s3" else server_port(), server_port()
            words += [f"-{part}.port={port}", f"-{part}.port.grpc={grpc_port}"]
            host.cleanup.callback(Path(f"/tmp/seaweedfs-{part}-grpc-{grpc_port}.sock").unlink, missing_ok=True)
        self.process = host.start(name, *words, WEED_MASTER_VOLUME_GROWTH_COPY_1="1")

    def set_secret(self, secret: str) -> None:
        self._write_users(secret, is_writable=True)
        self._reload()

    def set_writable(self, bucket: str, is_writable: bool) -> None:
        self._write_users(self._secret, is_writable)
        self._reload()

    def _reload(self) -> None:
        retry(lambda: self.request("GET", "/"))  # a server that is still starting would be ended by the signal
        self.process.send_signal(signal.SIGHUP)

    def _write_users(self, secret: str, is_writable: bool) -> None:
        self._secret = secret
        users = [
            ("admin", SECRET_KEY, ["Admin"]),
            (ACCESS_KEY, secret, ["Read", "List", "Tagging", *(["Write"] if is_writable else [])]),
        ]
        identities = [
            {"name": name, "credentials": [{"accessKey": name, "secretKey": key}], "actions": actions}
            for name, key, actions in users
        ]
        self._users.write_text(json.dumps({"identities": identities}))


class Minio(S3Server):
    """Bridge and campaign share its root user, whose secret changes with a restart."""

    def __init__(self, host: Host, name: str, program: Path) -> None:
        super().__init__(host)
        self._login = Credentials(ACCESS_KEY, SECRET_KEY)
        self.process = host.start(
            name, program, "server", "--quiet", "--address", f"127.0.0.1:{self.port}", host.directory / name,
            MINIO_ROOT_USER=ACCESS_KEY, MINIO_ROOT_PASSWORD=SECRET_KEY, MINIO_BROWSER="off", MINIO_UPDATE="off",
        )  # fmt: skip

    def set_secret(self, secret: str) -> None:
        with self.process.offline():
            self.process.variables["MINIO_ROOT_PASSWORD"] = secret
            self._login = Credentials(ACCESS_KEY, secret)

    def set_writable(self, bucket: str, is_writable: bool) -> None:
        quota = json.dumps({"quota": 0 if is_writable else 1, "quotatype": "hard"}).encode()
        retry(lambda: self.request("PUT", f"/minio/admin/v3/set-bucket-quota?bucket={bucket}", quota))
