"""Container images, built without a container engine, as archives for `docker load` and `ctr images import`.

The guest cannot pull images, so these stand in for the published ones: Debian's builds of the same programs, with the
same entry points, users and directories.
"""

import hashlib
import json
import re
import shutil
import tarfile
from collections.abc import Callable
from pathlib import Path

from tests.deployment import image
from tests.deployment.host import REPOSITORY, cached, chroot, host, link_tree

STAND_INS = "base images are stand-ins: Debian's builds of CPython 3.11, Valkey, NATS and Prometheus"

PATH = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PIP = ["PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels", "PIP_BREAK_SYSTEM_PACKAGES=1", "PIP_ROOT_USER_ACTION=ignore"]

# As the published image does: flags alone mean the server, protected mode is off, and root gives up its rights.
VALKEY_ENTRY = """#!/bin/sh
case "$1" in -*) set -- valkey-server "$@";; esac
[ "$1" = valkey-server ] || exec "$@"
[ "$(id -u)" = 0 ] || exec "$@" --protected-mode no
chown -R 999 .
exec setpriv --reuid 999 --regid 1000 --clear-groups "$@" --protected-mode no
"""
NATS_ENTRY = """#!/bin/sh
case "$1" in -*) set -- nats-server "$@";; esac
exec "$@"
"""


def python() -> Path:
    """Return the archive of the Dockerfile's base image.

    It has the requirements already, from the Dockerfile's own step in a chroot: emulated, that step takes too long.
    """
    base, dependencies = _python_root(), _dependencies()

    def fill(root: Path) -> None:
        link_tree(base, root)
        host("rm", "-rf", root / "usr/local", *root.glob("wheels/*"))
        link_tree(dependencies / "usr/local", root / "usr/local")

    return _archive(f"docker.io/library/{_steps()[0][0][1]}", dependencies, fill, Env=[PATH, *PIP])


def valkey(tag: str = "valkey/valkey:9.1-alpine") -> Path:
    """Return the archive of a Valkey server."""
    names = "valkey-server valkey-cli chown id setpriv timeout sed tail od wc truncate"

    def fill(root: Path) -> None:
        _programs(root, image.base() / "root", names, VALKEY_ENTRY)
        (root / "data").mkdir()

    settings = {"Entrypoint": ["/entry"], "Cmd": ["valkey-server"], "WorkingDir": "/data"}
    return _archive(f"docker.io/{tag}", (image.base(), names, VALKEY_ENTRY), fill, **settings)


def nats(tag: str) -> Path:
    """Return the archive of a NATS server."""
    source = image.base() / "root"
    return _archive(
        f"docker.io/library/{tag}",
        (source, NATS_ENTRY),
        lambda root: _programs(root, source, "nats-server", NATS_ENTRY),
        Entrypoint=["/entry"],
    )


def pause(tag: str) -> Path:
    """Return the archive of the process that holds the namespaces of a Kubernetes pod."""
    source = image.base() / "root"
    name = f"docker.io/library/{tag}"
    return _archive(name, source, lambda root: _programs(root, source, ""), Entrypoint=["sleep", "infinity"])


def prometheus(tag: str) -> Path:
    """Return the archive of a Prometheus server."""
    source = image.debian(image.SUITE, "prometheus")

    def fill(root: Path) -> None:
        _programs(root, source, "prometheus")
        (root / "etc/prometheus").mkdir()
        (root / "prometheus").mkdir()
        shutil.chown(root / "prometheus", 65534, 65534)

    flags = ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    return _archive(f"docker.io/{tag}", source, fill, Entrypoint=["prometheus"], Cmd=flags, User="65534")


def product(folder: Path, tag: str = "rmb-peer:latest") -> Path:
    """Run the Dockerfile's steps on the working tree in a chroot, and return the image's archive, made in `folder`."""
    source, root, (early, late) = folder / "source", folder / "root", _steps()
    image.copy_source(source)
    host("cp", "-aT", _dependencies(), root)
    settings = _build(root, source, early + late, done=len(early))
    _pack(root, folder / "rmb-peer.tar", f"docker.io/library/{tag}", settings)
    host("rm", "-rf", "--one-file-system", root, source)
    return folder / "rmb-peer.tar"


def docker_store(folder: Path, *archives: Path) -> None:
    """Create a data root for Docker's driver overlay2 with these images. Emulated, `docker load` takes many minutes."""
    index, repositories = folder / "image/overlay2", {}
    (folder / "overlay2/l").mkdir(parents=True)
    (index / "imagedb/content/sha256").mkdir(parents=True)
    for archive in archives:
        with tarfile.open(archive) as parts:
            config = parts.extractfile("config.json").read()
            (manifest,) = json.load(parts.extractfile("manifest.json"))
        name, (digest,) = hashlib.sha256(config).hexdigest(), json.loads(config)["rootfs"]["diff_ids"]
        (index / "imagedb/content/sha256" / name).write_bytes(config)
        for tag in manifest["RepoTags"]:
            short = tag.removeprefix("docker.io/").removeprefix("library/")
            repositories[short.partition(":")[0]] = {short: f"sha256:{name}"}
        (record := index / "layerdb" / digest.replace(":", "/")).mkdir(parents=True)
        for file, text in {"cache-id": name, "diff": digest, "size": str(archive.stat().st_size)}.items():
            (record / file).write_text(text)
        layer, link = folder / "overlay2" / name, name[:26].upper()
        (layer / "diff").mkdir(parents=True)
        (layer / "link").write_text(link)
        (folder / "overlay2/l" / link).symlink_to(f"../{name}/diff")
        unpack = 'tar -xOf "$1" layer.tar | tar --numeric-owner -xC "$2"'
        host("bash", "-o", "pipefail", "-c", unpack, "bash", archive, layer / "diff")
    (index / "repositories.json").write_text(json.dumps({"Repositories": repositories}))


def unpack(archive: Path, folder: Path) -> None:
    """Split an image into its files, `folder/root`, and `folder/image.tar`, whose layer has only the file `name`."""
    (root := folder / "root").mkdir(parents=True)
    host("bash", "-o", "pipefail", "-c", 'tar -xOf "$0" layer.tar | tar --numeric-owner -xC "$1"', archive, root)
    (manifest,), config = (json.loads(host("tar", "-xOf", archive, f"{name}.json")) for name in ("manifest", "config"))
    (layer := folder / "layer").mkdir()
    (layer / "name").write_text(folder.name)
    _pack(layer, folder / "image.tar", manifest["RepoTags"][0], config["config"])


def _steps() -> tuple[list[tuple[str, str]], list[tuple[str, str]]]:
    """Return the Dockerfile's steps up to the installation of the requirements, and those after it."""
    steps = re.findall(r"(?m)^([A-Z]+) (.*)$", (REPOSITORY / "Dockerfile").read_text().replace("\\\n", ""))
    count = 1 + next(number for number, (_, rest) in enumerate(steps) if "--require-hashes" in rest)
    return steps[:count], steps[count:]


def _dependencies() -> Path:
    base, steps = _python_root(), _steps()[0]

    def build(root: Path) -> None:
        host("cp", "-aT", base, root)
        _build(root, REPOSITORY, steps)
        host("rm", *root.glob("wheels/*"))

    return cached("image-dependencies", (base, steps), build)


def _build(root: Path, source: Path, steps: list[tuple[str, str]], done: int = 0) -> dict:
    """Apply the steps of a Dockerfile, of which `done` have changed `root` already. Return the image's settings."""
    settings: dict = {"WorkingDir": "/", "Env": [PATH]}

    def inside(path: str) -> Path:
        return root / Path(settings["WorkingDir"], path).relative_to("/")

    for number, (word, rest) in enumerate(steps):
        match word:
            case "FROM":
                pass
            case "WORKDIR":
                settings["WorkingDir"] = rest
                inside(rest).mkdir(exist_ok=True)
            case "USER":
                settings["User"] = rest
            case "ENV":
                settings["Env"].append(rest)
            case "CMD":
                settings["Cmd"] = json.loads(rest)
            case "COPY" | "RUN" if number < done:
                pass
            case "COPY":
                *names, target = rest.split()
                host("cp", "-a", *(source / name for name in names), inside(target))
            case "RUN":
                chroot(root, f"export {' '.join(PIP)}; cd {settings['WorkingDir']}; {rest}")
            case _:
                raise NotImplementedError(f"{word} in the Dockerfile")
    return settings


def _python_root() -> Path:
    debian, wheels = image.debian("bookworm", "python3-pip,python-is-python3,ca-certificates"), image.wheels("3.11")
    unused = "usr/share/{doc,man,info,locale,perl5,zoneinfo} usr/lib/*/{gconv,perl-base} var/{cache,lib/apt,log} dev/*"

    def build(root: Path) -> None:
        host("cp", "-aT", debian, root)
        link_tree(wheels, root / "wheels")
        host("bash", "-c", f"rm -rf --one-file-system {unused}", cwd=root)

    return cached("python-root", (debian, wheels, unused), build)


def _programs(root: Path, source: Path, names: str, entry: str = "") -> None:
    """Fill `root` with a shell and some programs of a Debian, their libraries, and the script /entry."""
    listing = f"for name in sh sleep {names}; do file=$(type -P $name); echo $file; ldd $file || true; done"
    for name in ("usr/bin", "usr/lib", "usr/lib64", "etc", "tmp"):
        (root / name).mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "tmp").chmod(0o1777)
    files = " ".join(set(re.findall(r"(?<!\S)/\S+", chroot(source, listing))))
    chroot(source, f"for file in {files}; do install -D $file /opt$file; done", root)
    if entry:
        (root / "entry").write_text(entry)
        (root / "entry").chmod(0o755)


def _archive(tag: str, key: object, fill: Callable[[Path], object], **settings: object) -> Path:
    def build(folder: Path) -> None:
        (root := folder / "root").mkdir()
        fill(root)
        _pack(root, folder / "image.tar", tag, {"Env": [PATH], **settings})
        host("rm", "-rf", "--one-file-system", root)

    return cached(f"image-{tag.rpartition('/')[2].partition(':')[0]}", (tag, key, settings), build) / "image.tar"


def _pack(root: Path, archive: Path, tag: str, settings: dict) -> None:
    """Write an image of one layer in the format of `docker save`."""
    (parts := archive.with_suffix(".parts")).mkdir()
    host("tar", "--numeric-owner", "-cf", parts / "layer.tar", "-C", root, ".")
    with (parts / "layer.tar").open("rb") as layer:
        layers = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}"]}
    config = {"architecture": "amd64", "os": "linux", "config": settings, "rootfs": layers, "history": [{}]}
    (parts / "config.json").write_text(json.dumps(config))
    manifest = {"Config": "config.json", "RepoTags": [tag], "Layers": ["layer.tar"]}
    (parts / "manifest.json").write_text(json.dumps([manifest]))
    host("tar", "-cf", archive, "-C", parts, "manifest.json", "config.json", "layer.tar")
    shutil.rmtree(parts)
