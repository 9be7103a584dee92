"""Starts a Kubernetes cluster of one machine, and runs a command beside it: ``cluster.py COMMAND...``.

The kubelet, kube-proxy and containerd run in the guest. The control plane and DNS need no privileges, and run outside
it, where they are faster. Nothing is stopped at the end, because all processes end with the pid namespace.
"""

import json
import os
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.platforms.kubernetes import guest, images
from tests.platforms.kubernetes.downloads import CACHE, LOGS, PROGRAMS, SHARE

KUBECONFIG = SHARE / "kubeconfig"
VOLUMES = 3

_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "address": guest.ADDRESS,
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "cgroupDriver": "cgroupfs",
    "failSwapOn": False,
    "clusterDNS": [guest.HOST],
    "clusterDomain": "cluster.local",
    "imageGCHighThresholdPercent": 100,  # a deleted image could not be pulled again
    "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
}
# As in many clusters, answers are cached for 30 s. Nothing is forwarded.
_COREDNS = f"""
.:53 {{
    bind {guest.HOST}
    kubernetes cluster.local {{
        kubeconfig {KUBECONFIG} guest
        ttl 30
    }}
    cache 30
}}
"""


def run(script: str, *, folder: Path = SHARE, stdin: str = "", **variables: str) -> str:
    """Run a bash script outside the guest, as an operator who has kubectl and ringcast. Return its output."""
    environment = os.environ | variables
    environment["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), str(PROGRAMS), os.environ["PATH"]])
    environment["KUBECONFIG"] = str(KUBECONFIG)
    environment["KUBECACHEDIR"] = str(CACHE / "kubectl")
    done = subprocess.run(
        ["bash", "-ec", script],
        cwd=folder,
        env=environment,
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=guest.WAIT_LIMIT,
    )
    if done.returncode:
        raise guest.CommandFailed(script, done.stdout)
    return done.stdout.strip()


def apply(*objects: object) -> None:
    run("kubectl apply --filename -", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def _start(name: str, *options: str) -> None:
    with (LOGS / name).open("w") as log:
        subprocess.Popen([PROGRAMS / name, *options], stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _start_control_plane(state: Path) -> None:
    token = secrets.token_hex(16)
    (state / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    server = {"server": f"https://{guest.HOST}:6443", "insecure-skip-tls-verify": True}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "guest",
        "clusters": [{"name": "guest", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "guest", "context": {"cluster": "guest", "user": "admin"}}],
    }
    KUBECONFIG.write_text(json.dumps(config))
    key = state / "accounts.key"
    run(f"openssl genrsa -out {key} 2048")

    _start("etcd", f"--data-dir={state / 'etcd'}", "--unsafe-no-fsync")
    _start(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--cert-dir={state}",
        f"--bind-address={guest.HOST}",
        f"--advertise-address={guest.HOST}",
        f"--token-auth-file={state / 'tokens'}",
        "--authorization-mode=RBAC",
        f"--service-cluster-ip-range={guest.SERVICES}",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-account-key-file={key}",
        f"--service-account-signing-key-file={key}",
        "--kubelet-preferred-address-types=InternalIP",
    )
    guest.wait_until(lambda: run("kubectl get --raw /readyz"), "the API server is ready")

    common = (f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0")
    # A starved guest must not count as a lost machine, whose pods would be marked as not ready.
    patience = "--node-monitor-grace-period=15m"
    _start("kube-controller-manager", *common, patience, f"--service-account-private-key-file={key}")
    _start("kube-scheduler", *common)
    (state / "Corefile").write_text(_COREDNS)
    _start("coredns", f"-conf={state / 'Corefile'}")
    run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")


def _load_images() -> None:
    guest.start_daemon("containerd", "containerd")
    guest.wait_until(lambda: guest.run("ctr version"), "containerd answers")
    guest.run(f"ctr --namespace k8s.io images import /share/{images.ARCHIVE.name}", limit=2 * guest.WAIT_LIMIT)


def _start_kubelet() -> None:
    (SHARE / "kubelet.json").write_text(json.dumps(_KUBELET))
    # kube-proxy rewrites a Service's address only after the kernel has found some route for it.
    guest.run(f"ip route add {guest.SERVICES} via {guest.HOST}")
    credentials = f"--kubeconfig=/share/{KUBECONFIG.name}"
    kubelet = f"env GOMAXPROCS=1 kubelet {credentials} --config=/share/kubelet.json --node-ip={guest.ADDRESS}"
    guest.start_daemon("kubelet", kubelet)
    proxy = f"kube-proxy {credentials} --proxy-mode=iptables --cluster-cidr={guest.PODS} --conntrack-max-per-core=0"
    guest.start_daemon("kube-proxy", proxy)
    guest.wait_until(lambda: run("kubectl wait --for=condition=Ready node/guest --timeout=5s"), "the kubelet is ready")


def _add_volumes() -> None:
    """Create local volumes, in place of a provisioner. Unlike a hostPath, they obey ``fsGroup``."""
    is_default = {"storageclass.kubernetes.io/is-default-class": "true"}
    apply(
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "local", "annotations": is_default},
            "provisioner": "kubernetes.io/no-provisioner",
        }
    )
    on_guest = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["guest"]}]}
    for number in range(VOLUMES):
        guest.run(f"mkdir -p /volumes/{number}")
        spec = {
            "storageClassName": "local",
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/volumes/{number}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [on_guest]}},
        }
        apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": f"local-{number}"}, "spec": spec})


def main(command: list[str]) -> int:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as state:
        print("booting the guest", flush=True)
        guest.boot()
        print("loading the images", flush=True)
        _load_images()
        print("starting Kubernetes", flush=True)
        _start_control_plane(Path(state))
        _start_kubelet()
        _add_volumes()
        status = subprocess.call(command)
        (LOGS / "guest").write_text(guest.run("tail --lines=2000 /var/log/{containerd,kube*}.log; dmesg"))
        return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
