"""The ways to a TCP port that `tcp_connections` compares. Each yields its local port and the ids of its processes."""

import os
import shutil
import socket
import subprocess
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path

from tests.benchmarks.machine import children
from tests.benchmarks.wan.sites import require
from tests.support.certificates import authority_pem, issue
from tests.support.ports import server_port
from tests.support.programs import Program, RelayProgram, running, site


@asynccontextmanager
async def rmb_peer(folder, port, *, http=False, tls=False):
    """`forward` and `serve --tcp`, or with `http` `proxy` and `serve --http`. With `tls`, the relay has TLS."""
    folder.mkdir()
    certificate, key = issue(1).write(folder)
    (folder / "ca.pem").write_bytes(authority_pem())
    relay = RelayProgram(folder / "relay", *(("--tls-cert", str(certificate), "--tls-key", str(key)) if tls else ()))
    url, own_port = relay.url.replace("ws:", "wss:") if tls else relay.url, server_port()
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(running(relay))
        near, far = [
            await stack.enter_async_context(site(folder / name, [url], "--ca-file", str(folder / "ca.pem")))
            for name in ("near", "far")
        ]
        service = ("--http", f"http://127.0.0.1:{port}") if http else ("--tcp", f"127.0.0.1:{port}")
        words = (
            ("proxy", "--listen", own_port, "--to", f"{far.twin}/x") if http else ("forward", own_port, far.twin, "x")
        )
        serve = Program("rmb_peer", "serve", "x", *service, "-r", far.store.url)
        entry = Program("rmb_peer", *map(str, words), "-r", near.store.url)
        for program, text in ((serve, "serving"), (entry, "listening")):
            await stack.enter_async_context(running(program))
            await program.event(text)
        pids = {words[0]: entry.pid, "near": near.gateway.pid, "relay": relay.pid, "far": far.gateway.pid}
        pids["serve"] = serve.pid
        pids["relay Redis"] = children(relay.pid)[0]
        for name, place in (("near Redis", near), ("far Redis", far)):
            pids[name] = (await place.redis.info("server"))["process_id"]
        yield own_port, pids


@contextmanager
def nginx_hops(folder, port):
    """Three reverse proxies with TLS between them, all in one process."""
    ports, identity = [server_port() for _ in range(3)], issue(1)
    (folder / "both.pem").write_bytes(identity.certificate + identity.key)
    hops = zip(
        (f"{ports[0]}", f"{ports[1]} ssl", f"{ports[2]} ssl"),
        ("https", "https", "http"),
        (*ports[1:], port),
        strict=True,
    )
    servers = "".join(
        f"server {{ listen 127.0.0.1:{own}; location / {{ proxy_pass {scheme}://127.0.0.1:{to}; }} }}"
        for own, scheme, to in hops
    )
    temporary = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "conf").write_text(
        "daemon off; master_process off; pid pid; error_log stderr; events {} http { access_log off; "
        f"proxy_max_temp_file_size 0; ssl_certificate both.pem; ssl_certificate_key both.pem; {temporary} {servers} }}"
    )
    with _started("nginx", "-p", folder, "-c", "conf") as nginx:
        require("nginx", (folder / "pid").exists)
        yield ports[0], {"nginx": nginx.pid}


@contextmanager
def ssh_tunnel(folder, host, port, between=lambda: None):
    """`ssh -L` straight to an sshd at `host`. `between` runs once sshd has started, and may change the namespace."""
    ssh_port, own_port = server_port(), server_port()
    for name in ("host", "user"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / name], check=True)
    (folder / "known").write_text(f"[{host}]:{ssh_port} {(folder / 'host.pub').read_text()}")
    (folder / "sshd.conf").write_text(
        f"ListenAddress {host}:{ssh_port}\nHostKey {folder}/host\nAuthorizedKeysFile {folder}/user.pub\n"
        f"AuthenticationMethods publickey\nPidFile {folder}/sshd.pid\nStrictModes no\nUsePAM no\nLogLevel ERROR\n"
    )
    if os.geteuid() == 0:
        Path("/run/sshd").mkdir(0o755, exist_ok=True)
    options = ("-F", "none", "-i", folder / "user", "-o", f"UserKnownHostsFile={folder}/known", "-o", "BatchMode=yes")
    with ExitStack() as stack:
        program = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin") or "sshd"
        sshd = stack.enter_context(_started(program, "-D", "-e", "-f", folder / "sshd.conf"))
        require("sshd", (folder / "sshd.pid").exists)
        between()
        forwarding = ("-N", "-L", f"127.0.0.1:{own_port}:{host}:{port}", "-p", ssh_port)
        ssh = stack.enter_context(_started("ssh", *options, *forwarding, host))
        require("ssh", lambda: not socket.create_connection(("127.0.0.1", own_port)).close())
        yield own_port, {"ssh": ssh.pid} | {f"sshd {n}": pid for n, pid in enumerate(_descendants(sshd.pid), 1)}


def _descendants(pid):
    return [one for child in children(pid) for one in (child, *_descendants(child))]


@contextmanager
def _started(*words):
    with subprocess.Popen(list(map(str, words)), stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()
