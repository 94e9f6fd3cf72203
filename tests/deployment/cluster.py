"""A Kubernetes control plane that runs on the host, in a network namespace of its own."""

import json
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from tests.deployment.guest import LIFETIME_S, PATIENCE_S
from tests.deployment.host import REPOSITORY, Failure, cached, host, missing_programs
from tests.deployment.lab import Lab, Skipped

CHART = REPOSITORY / "deploy/helm/rmb"
PACKAGES = (
    *(f"kubernetes-{part}=1.34" for part in ("server", "node", "client")),
    *("kubernetes-helm", "etcd", "coredns"),
)
ADDRESS = "10.99.0.1"
CONTROLLERS = (
    "deployment,replicaset,statefulset,serviceaccount,garbagecollector,disruption,endpointslice,"
    "persistentvolume-binder,pvc-protection,namespace"
)
RESTRICTED = {
    "runAsNonRoot": True,
    "runAsUser": 10001,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
}
"""The `securityContext` that a container needs for the Pod Security level `restricted`."""


def programs() -> Path:
    """Return the directory with the programs of Kubernetes."""

    def build(folder: Path) -> None:
        if missing_programs("micromamba"):
            raise Skipped("install micromamba, which gets Kubernetes from conda-forge")
        host("micromamba", "create", "-y", "-p", folder / "env", "--override-channels", "-c", "conda-forge", *PACKAGES)

    if missing_programs("ip", "nsenter", "openssl"):
        raise Skipped("run apt install iproute2 util-linux openssl")
    return cached("kubernetes", PACKAGES, build) / "env/bin"


class Cluster:
    """Programs started with `spawn` and `run` see only the cluster's network."""

    def __init__(self, lab: Lab) -> None:
        self.folder, self.programs = lab.folder, programs()
        self.kubeconfig = self.folder / "kubeconfig"
        self._processes: dict[str, subprocess.Popen] = {}
        self._enter: list[str] = []
        lab.guests.append(self)

    def start(self) -> None:
        """Start etcd, the API server and the controller manager."""
        ready = f"ip link set lo up && ip address add {ADDRESS} dev lo && echo $$ > namespace && exec sleep infinity"
        self.spawn("namespace", "unshare", "--net", "sh", "-c", ready)
        file = self.folder / "namespace"
        self.until("the network namespace", lambda: file.exists() and file.read_text().endswith("\n"))
        self._enter = ["nsenter", f"--net=/proc/{file.read_text().strip()}/ns/net"]

        token, key = secrets.token_hex(16), self.folder / "accounts.key"
        (self.folder / "tokens").write_text(f"{token},admin,admin,system:masters\n")
        host("openssl", "genrsa", "-out", key)
        server = {"server": f"https://{ADDRESS}:6443", "insecure-skip-tls-verify": True}
        settings = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(settings))
        self.spawn("etcd", self.programs / "etcd", "--data-dir=etcd", "--election-timeout=5000")
        self.spawn(
            "api-server",
            self.programs / "kube-apiserver",
            *("--etcd-servers=http://127.0.0.1:2379", "--cert-dir=certificates", "--token-auth-file=tokens"),
            *(f"--bind-address={ADDRESS}", f"--advertise-address={ADDRESS}", "--authorization-mode=RBAC"),
            *(f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}"),
            *("--service-account-issuer=https://test", "--service-cluster-ip-range=10.96.0.0/24"),
            *("--kubelet-preferred-address-types=InternalIP", "--kubelet-timeout=60s"),
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        self.until("the API server", lambda: self.kubectl("get", "--raw=/readyz"))
        self.component("kube-controller-manager", f"--controllers={CONTROLLERS}")

    def component(self, name: str, *flags: str) -> None:
        common = (f"--kubeconfig={self.kubeconfig}", "--leader-elect=false", "--secure-port=0")
        self.spawn(name, self.programs / name, *common, *flags)

    def spawn(self, name: str, *words: object) -> None:
        """Start a program that keeps running. Its output goes to NAME.log."""
        command = [*self._enter, "timeout", "--signal=KILL", str(LIFETIME_S), *map(str, words)]
        with (self.folder / f"{name}.log").open("a") as log:
            self._processes[name] = subprocess.Popen(
                command, cwd=self.folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def cut(self) -> None:
        """End all programs."""
        while self._processes:
            _, process = self._processes.popitem()
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def run(self, *words: object) -> str:
        own = (f"KUBECONFIG={self.kubeconfig}", f"KUBECACHEDIR={self.folder}/cache")
        return host(*self._enter, "env", "-i", f"HOME={self.folder}", f"PATH={os.defpath}", *own, *words)

    def kubectl(self, *words: object) -> str:
        return self.run(self.programs / "kubectl", *words)

    def get(self, namespace: str, kinds: str) -> list[dict]:
        return json.loads(self.kubectl("get", kinds, "--namespace", namespace, "--output=json"))["items"]

    def apply(self, *objects: dict) -> None:
        (file := self.folder / "objects.json").write_text("\n".join(map(json.dumps, objects)))
        self.kubectl("apply", "--filename", file)

    def namespace(self, name: str) -> None:
        """Create a namespace that enforces the Pod Security level `restricted`."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        self.until("its service account", lambda: self.get(name, "serviceaccounts"))

    def secret(self, namespace: str, name: str, **entries: str) -> None:
        literals = (f"--from-literal={key}={value}" for key, value in entries.items())
        self.kubectl("create", "secret", "generic", name, "--namespace", namespace, *literals)

    def helm(self, verb: str, namespace: str, values: dict, *flags: str, chart: Path = CHART) -> str:
        """Install or upgrade the release `rmb` of a namespace."""
        (file := self.folder / "values.json").write_text(json.dumps(values))
        return self.run(self.programs / "helm", verb, "rmb", chart, "--namespace", namespace, "--values", file, *flags)

    def until(self, what: str, check: Callable[[], object], timeout: float = PATIENCE_S, pause: float = 1) -> object:
        """Repeat `check` until it returns something true without a `Failure`, and return that."""
        deadline, last = time.monotonic() + timeout, ""
        while time.monotonic() < deadline:
            for name, process in self._processes.items():
                if process.poll() is not None:
                    raise Failure(f"{name} has exited:\n{(self.folder / f'{name}.log').read_text()[-2000:]}")
            try:
                if result := check():
                    return result
            except Failure as error:
                last = str(error)
            time.sleep(pause)
        raise Failure(f"waited {timeout:.0f} s for {what}. {last}")
