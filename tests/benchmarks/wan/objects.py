"""An S3 object copied across the link: by two bridges, and by a download with boto3."""

import io
import json
import os
import time
from typing import Any

import boto3
from botocore.config import Config

from tests.benchmarks.helper import BenchmarkFailed
from tests.benchmarks.wan.sites import Site, Sites, require, until

BUCKET, ACCESS_KEY, SECRET_KEY = "files", "wan", "wanwanwan"


def objects(sites: Sites, *, direct: bool = False) -> dict[str, float | None]:
    """Measure one object of random bytes, then the same object with 1 % changed in place."""
    sites.start_gateways()
    for site in sites:
        _start_server(site)
    for site in sites:
        site.wait_for_port(_port(site))
        require("a bucket", lambda site=site: _client(site, site).create_bucket(Bucket=BUCKET), 1)
        site.settings += (
            f'[bridge.s3]\nendpoint = "http://127.0.0.1:{_port(site)}"\naccess-key = "{ACCESS_KEY}"\n'
            f'secret-key = "{SECRET_KEY}"\nregion = "us-east-1"\npoll-s = 1\n'
        )
    sites.slow_down()
    bridges = sites.start_bridges(
        f'[[bridge.publish.buckets]]\nbucket = "{BUCKET}"\nreaders = [{sites.b.twin}]\n',
        f'[[bridge.subscribe.buckets]]\nbucket = "{BUCKET}"\ntwin = {sites.a.twin}\nrelay-bytes = "1GiB"\n'
        "trash-days = 0\n",
        direct=direct,
    )
    _copy(sites, "first", b"first", "1")
    body = os.urandom(max(2 * 2**20, min(256 * 2**20, int(16 * sites.profile.bytes_per_s))))
    figures: dict[str, float | None] = {"mb": len(body) / 1e6}
    figures["bridge_s"], figures["wire_by_size"] = _copy(sites, "large", body, "1")
    if figures["bridge_s"]:
        middle, changed = len(body) // 2, len(body) // 100
        body = body[:middle] + os.urandom(changed) + body[middle + changed :]
        figures["changed_s"], figures["changed_wire_by_size"] = _copy(sites, "large", body, "2")
    for bridge in bridges:
        bridge.kill()
    time.sleep(3)  # the link's queue drains
    client, start_s = _client(sites.b, sites.a), time.monotonic()
    client.download_fileobj(BUCKET, "large", io.BytesIO())
    return figures | {"boto3_s": time.monotonic() - start_s}


def _copy(sites: Sites, key: str, body: bytes, version: str) -> tuple[float | None, float | None]:
    """Store an object at `a`. Return the seconds until `b` has it, and the bytes on the wire divided by its size."""
    origin = _client(sites.a, sites.a)
    require("an upload", lambda: origin.put_object(Bucket=BUCKET, Key=key, Body=body, Metadata={"v": version}), 1)
    before, target, start_s = sites.wire_bytes(), _client(sites.b, sites.b), time.monotonic()
    if not until(lambda: target.head_object(Bucket=BUCKET, Key=key)["Metadata"]["v"] == version, sites.limit_s, 0.25):
        return None, None
    took_s = time.monotonic() - start_s
    if target.get_object(Bucket=BUCKET, Key=key)["Body"].read() != body:
        raise BenchmarkFailed(f"the copy of the object {key} differs from the original")
    return took_s, (sites.wire_bytes() - before) / len(body)


def _port(site: Site) -> int:
    """Return the first of a server's four ports. They differ by run: SeaweedFS names Unix sockets after them."""
    return 11000 + os.getpid() % 1000 * 8 + (4 if site.name == "b" else 0)


def _start_server(site: Site) -> None:
    credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
    identity = {"name": "wan", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List", "Tagging"]}
    (site.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    (site.directory / "weed").mkdir()
    ports = (f"-{name}.port={_port(site) + at}" for at, name in enumerate(("s3", "master", "volume", "filer")))
    site.start(
        "weed", "weed", f"-logdir={site.directory}", "server", "-s3", "-ip=127.0.0.1", "-ip.bind=0.0.0.0", "-dir=weed",
        "-s3.config=s3.json", "-master.telemetry=false", "-volume.max=50", "-s3.port.iceberg=0", "-s3.port.lance=0",
        *ports,
    )  # fmt: skip


def _client(here: Site, server: Site) -> Any:
    """Return a client of a site's server. It connects from `here` until the calling thread enters another site."""
    here.enter()
    return boto3.client(
        "s3",
        endpoint_url=f"http://{server.address}:{_port(server)}",
        region_name="us-east-1",
        aws_access_key_id=ACCESS_KEY,
        aws_secret_access_key=SECRET_KEY,
        config=Config(retries={"max_attempts": 1}, proxies={}),
    )
