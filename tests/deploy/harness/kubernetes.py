"""A real Kubernetes cluster with a `Sandbox` for each node, with a separate Quorate member as its store."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from harness import QUORATE
from harness.image import APT as IMAGE_APT
from harness.image import IMAGE, build_image
from harness.network import GATEWAY
from harness.process import Arg, run, wait_for
from harness.protection import Protection
from harness.sandbox import Sandbox

APT = [*IMAGE_APT, "catatonit", "containerd", "containernetworking-plugins", "iptables", "openssl"]
CONDA = ["kubernetes-server=1.34.3", "kubernetes-client=1.34.3", "coredns=1.8.4"]

ZONE = "zone-a"
MEMBER_PODS = "--selector=app.kubernetes.io/component=member"
PAUSE_IMAGE = "localhost/pause:latest"
POD_SUBNET, SERVICE_SUBNET = "10.78.0.0/16", "10.79.0.0/24"
CONTAINERD_SOCKET = "/run/containerd/containerd.sock"
KERNEL_SETTINGS = [
    *("kernel/panic", "kernel/panic_on_oops", "kernel/keys/root_maxkeys", "kernel/keys/root_maxbytes"),
    *("vm/overcommit_memory", "vm/panic_on_oom"),
]

CONTAINERD_CONFIG = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
disable_apparmor = true
# Lowering the OOM score needs CAP_SYS_RESOURCE, which CI machines may lack.
restrict_oom_score_adj = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/run/cni" }}
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/containerd/opt"
"""


class Kubernetes:
    """Runs the control plane, containerd, kubelet, kube-proxy and CoreDNS. Each node has Quorate's image."""

    def __init__(self, machine: Sandbox, work: Path, zone: str | None = ZONE, has_node: bool = True) -> None:
        """Without a node, only the API server runs."""
        self._zone = zone
        self._pod_subnets: dict[Sandbox, str] = {}
        self.machine, self._work = machine, work
        self._address = machine.host.address
        self._volumes = 0
        self.kubeconfig = self._write(
            "kubeconfig",
            {
                "current-context": "test",
                "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
                "users": [{"name": "admin", "user": {"token": "admin"}}],
                "clusters": [
                    {
                        "name": "test",
                        "cluster": {
                            "server": f"https://{self._address}:6443",
                            "certificate-authority": str(work / "apiserver/apiserver.crt"),
                        },
                    }
                ],
            },
        )
        self._start_api_server()
        wait_for("the API server", lambda: self.succeeds("get", "--raw=/readyz"), timeout=180)
        if not has_node:
            return
        self._build_images()
        self.start_controllers()
        self.add_node(machine)

    def add_node(self, machine: Sandbox) -> None:
        """The first node is the machine of the control plane."""
        subnet = f"10.78.{len(self._pod_subnets)}.0/24"
        for other, other_subnet in self._pod_subnets.items():
            other.run("ip", "route", "add", subnet, "via", machine.host.address)
            machine.run("ip", "route", "add", other_subnet, "via", other.host.address)
        self._pod_subnets[machine] = subnet
        self._start_containerd(machine)
        self._start_kubelet(machine)
        wait_for("the node", lambda: self.succeeds("wait", "--for=condition=Ready", "node", machine.host.name), 180)

    def kubectl(self, *args: Arg, stdin: str = "") -> str:
        return self.machine.run(*self._kubectl, *args, stdin=stdin, timeout=600).stdout

    def succeeds(self, *args: Arg) -> bool:
        return self.machine.run(*self._kubectl, *args, check=False).returncode == 0

    def get(self, *args: Arg) -> Any:
        return json.loads(self.kubectl("get", "--output=json", *args))

    def create(self, api_version: str, kind: str, name: str, spec: Mapping[str, object], *args: Arg) -> None:
        resource = {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}
        self.kubectl("create", "--filename=-", *args, stdin=json.dumps(resource))

    def define(self, group: str, kind: str) -> None:
        """Adds a kind that takes any fields, in place of another project's CRD."""
        plural = f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        version = {"name": "v1", "served": True, "storage": True, "schema": schema}
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
        self.create("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec)
        wait_for(kind, lambda: self.succeeds("get", plural))

    def add_volumes(self, count: int, node: Sandbox | None = None, storage_class: str = "") -> None:
        """Adds empty local volumes, owned by root like a new disk.

        The node has the label `VOLUME=attached` for each. Removing it makes the volume's pod unschedulable.
        """
        node = node or self.machine
        for _ in range(count):
            self._volumes += 1
            name = f"disk-{self._volumes}"
            node.run("mkdir", f"/var/lib/{name}")
            self.kubectl("label", "node", node.host.name, f"{name}=attached")
            on_node = {"key": name, "operator": "Exists"}
            spec = {
                "storageClassName": storage_class,
                "capacity": {"storage": "8Gi"},
                "accessModes": ["ReadWriteOnce"],
                "local": {"path": f"/var/lib/{name}"},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
            }
            volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
            self.kubectl("create", "--filename=-", stdin=json.dumps(volume))

    def detach_volume(self, pod: str) -> str:
        """Takes a member down, and keeps its pod unschedulable until `attach_volume` gets the result."""
        disk: str = self.get(f"pvc/data-{pod}")["spec"]["volumeName"]
        self.kubectl("label", "node", self.machine.host.name, f"{disk}-")
        self.kubectl("delete", f"pod/{pod}")
        return disk

    def attach_volume(self, disk: str) -> None:
        self.kubectl("label", "node", self.machine.host.name, f"{disk}=attached")

    def claims(self) -> list[str]:
        return sorted(claim["metadata"]["name"] for claim in self.get("pvc")["items"])

    def ready_pods(self) -> set[str]:
        """The UIDs of the members' pods that are ready and not being deleted."""
        return {
            pod["metadata"]["uid"]
            for pod in self.get("pods", MEMBER_PODS)["items"]
            if "deletionTimestamp" not in pod["metadata"]
            and any(container["ready"] for container in pod["status"].get("containerStatuses", []))
        }

    def give_access(self, protection: Protection) -> None:
        """Creates the Secrets `store` and `master`."""
        # The store needs a route back to the pods.
        for node, subnet in self._pod_subnets.items():
            run("ip", "route", "add", subnet, "via", node.host.address)
        credentials = [f"--from-literal={name}={value}" for name, value in protection.credentials.items()]
        self.kubectl("create", "secret", "generic", "store", *credentials)
        self.kubectl("create", "secret", "generic", "master", f"--from-file=key={protection.key_file}")

    def archived(self, pod: str, url: str) -> dict[str, int]:
        """The last archived revision of each keyspace, as the member in `pod` lists it."""
        listed = self.kubectl("exec", pod, "--", "quorate", "backup", "list", url, "--write-out=json")
        timeline = json.loads(listed)["timelines"][-1]
        keyspaces = [{**timeline, "name": "default"}, *timeline["keyspaces"]]
        return {it["name"]: window["end"]["revision"] for it in keyspaces for window in it["windows"]}

    def tag_image(self, name: str) -> None:
        """Gives Quorate's image another name on the node."""
        self.machine.run("ctr", "--namespace=k8s.io", "images", "tag", IMAGE, name)

    def reach_services(self) -> None:
        """Lets commands on the machine resolve the names of Services and connect to them."""
        # kube-proxy rewrites the address, but only of a packet that has a route.
        self.machine.run("ip", "route", "add", SERVICE_SUBNET, "via", GATEWAY)
        settings = self._write("resolv.conf", f"nameserver {self._address}\n")
        self.machine.run("mount", "--bind", settings, "/etc/resolv.conf")

    def kubeconfig_of(self, service_account: str) -> Path:
        """A kubeconfig with the rights of a service account in the default namespace."""
        config = json.loads(self.kubeconfig.read_text())
        config["users"][0]["user"]["token"] = self.kubectl("create", "token", service_account, "--duration=4h").strip()
        return self._write(f"{service_account}.kubeconfig", config)

    def print_state(self) -> None:
        print(self.kubectl("get", "pods,pvc,jobs,events"))
        print(self.machine.run("sh", "-c", "tail -n 25 /var/log/pods/*/*/*.log", check=False).stdout)

    @property
    def _kubectl(self) -> list[Arg]:
        return ["kubectl", "--kubeconfig", self.kubeconfig, "--cache-dir", self._work / "cache"]

    def _write(self, name: str, content: str | Mapping[str, object]) -> Path:
        path = self._work / name
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def _start_api_server(self) -> None:
        key = self._work / "service-accounts.key"
        run("openssl", "genrsa", "-out", key, "2048")
        self.machine.start("store", QUORATE, "server", "--data-dir=/var/lib/store")
        self.machine.start(
            "kube-apiserver",
            *("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir", self._work / "apiserver"),
            *(f"--advertise-address={self._address}", f"--service-cluster-ip-range={SERVICE_SUBNET}"),
            *("--token-auth-file", self._write("tokens.csv", "admin,admin,admin,system:masters\n")),
            *("--authorization-mode=RBAC", "--service-account-issuer=https://kubernetes.example"),
            *("--service-account-key-file", key, "--service-account-signing-key-file", key),
            "--kubelet-preferred-address-types=InternalIP",
            "--feature-gates=PodTopologyLabelsAdmission=true,MutatingAdmissionPolicy=true",
            "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
        )

    def _start_containerd(self, machine: Sandbox) -> None:
        ipam = {"type": "host-local", "subnet": self._pod_subnets[machine]}
        bridge = {"type": "bridge", "isDefaultGateway": True, "hairpinMode": True, "ipam": ipam}
        network = self._write("pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
        machine.run("install", "-D", "--target-directory=/run/cni", network)
        config = self._write("containerd.toml", CONTAINERD_CONFIG)
        machine.start(f"containerd-{machine.host.name}", "containerd", "--config", config)
        wait_for("containerd", lambda: machine.run("ctr", "version", check=False).returncode == 0)
        for archive in self._work.glob("image-*.tar"):
            machine.run("ctr", "--namespace=k8s.io", "images", "import", archive)

    def _build_images(self) -> None:
        machine = self.machine
        build_image(machine, self._work)
        pause = self._write("Pausefile", 'FROM scratch\nCOPY catatonit /\nENTRYPOINT ["/catatonit", "-P"]\n')
        machine.run("install", "-D", "--target-directory=/var/tmp/pause", "/usr/bin/catatonit")
        machine.run("buildah", "build", "--tag", PAUSE_IMAGE, "--file", pause, "/var/tmp/pause")
        for number, image in enumerate((IMAGE, PAUSE_IMAGE)):
            machine.run("buildah", "push", image, f"docker-archive:{self._work}/image-{number}.tar:{image}")

    def start_controllers(self) -> None:
        """Also enforces the `restricted` Pod Security Standard."""
        machine, kubeconfig = self.machine, f"--kubeconfig={self.kubeconfig}"
        manager = ["--flex-volume-plugin-dir=/var/lib/flex", f"--root-ca-file={self._work}/apiserver/apiserver.crt"]
        for component, flags in [("kube-controller-manager", manager), ("kube-scheduler", [])]:
            machine.start(component, component, kubeconfig, "--leader-elect=false", "--secure-port=0", *flags)
        corefile = f". {{\n kubernetes cluster.local in-addr.arpa {{\n kubeconfig {self.kubeconfig} test\n }}\n}}\n"
        machine.start("coredns", "coredns", "-conf", self._write("Corefile", corefile))
        wait_for("the default service account", lambda: self.succeeds("get", "serviceaccount/default"), timeout=180)
        self.kubectl("label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")

    def _start_kubelet(self, machine: Sandbox) -> None:
        kubeconfig = f"--kubeconfig={self.kubeconfig}"
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{CONTAINERD_SOCKET}",
            "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
            "authorization": {"mode": "AlwaysAllow"},
            "clusterDNS": [self._address],
            "clusterDomain": "cluster.local",
            "resolvConf": "",
            "volumePluginDir": "/var/lib/flex",
            "failSwapOn": False,
            "evictionHard": {"memory.available": "1Mi"},
            "oomScoreAdj": 0,
            # How soon a pod sees a changed Secret.
            "syncFrequency": "10s",
        }
        # kubelet insists on writing these. Give it private copies, so that the real kernel settings do not change.
        for setting in KERNEL_SETTINGS:
            copy = self._write(setting.replace("/", "."), Path("/proc/sys", setting).read_text())
            machine.run("mount", "--bind", copy, f"/proc/sys/{setting}")
        machine.start(
            f"kubelet-{machine.host.name}",
            *("kubelet", kubeconfig, "--config", self._write("kubelet.json", kubelet)),
            f"--node-ip={machine.host.address}",
            *([f"--node-labels=topology.kubernetes.io/zone={self._zone}"] if self._zone else []),
        )
        machine.start(
            f"kube-proxy-{machine.host.name}",
            *("kube-proxy", kubeconfig, f"--cluster-cidr={POD_SUBNET}", "--masquerade-all", "--oom-score-adj=0"),
            "--conntrack-max-per-core=0",
        )
