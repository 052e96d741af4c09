"""Runs a shipped load balancer configuration on loopback, and connects to it as a client."""

import base64
import http.client
import json
import socket
import ssl
import subprocess
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from harness import QUORATE
from harness.cluster import Cluster
from harness.process import Arg, Daemon, Daemons, run, wait_for

ADDRESS = "127.0.0.10"
CLUSTER_NAME = "quorate.example.com"
MEMBERS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
LEAST_LOAD, ZONE, AFFINITY, LEADER, PASSTHROUGH = 2379, 23791, 23792, 23793, 23794


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class LoadBalancer:
    """A proxy at `ADDRESS`, with the certificates that its README describes. Subclasses start the real program."""

    ports: Sequence[int]

    def __init__(self, work: Path, daemons: Daemons) -> None:
        self.work, self.daemons, self.certs = work, daemons, work / "certs"
        self.cert("init", "--hosts", ",".join([*MEMBERS, ADDRESS, CLUSTER_NAME]))

    def start(self) -> Daemon:
        raise NotImplementedError

    def cert(self, *args: Arg) -> None:
        run(QUORATE, "cert", "--dir", self.certs, *args)

    def render(self, shipped: Path, paths: dict[str, Path]) -> Path:
        """Copies a shipped file, changing only its addresses and these paths."""
        text = shipped.read_text().replace("10.0.0.", "127.0.0.")
        for old, new in paths.items():
            assert old in text, f"{shipped} does not name {old}"
            text = text.replace(old, str(new))
        rendered = self.work / shipped.name
        rendered.write_text(text)
        return rendered

    def launch(self, name: str, *args: Arg) -> Daemon:
        """Starts the proxy's process and waits until it listens."""

        def connects() -> bool:
            with socket.create_connection((ADDRESS, self.ports[-1])):
                return True

        daemon = self.daemons.start(name, *args)
        wait_for("the proxy to listen", connects)
        return daemon

    def start_with_cluster(self, *flags: Arg) -> None:
        """Starts three members that require client certificates, then the proxy."""
        tls: list[Arg] = ["--cert-file", self.certs / "member.crt", "--key-file", self.certs / "member.key"]
        tls += ["--trusted-ca-file", self.certs / "ca.crt", "--client-cert-auth"]
        # A long election timeout keeps the leader in place on a loaded machine.
        timing = ["--election-timeout", "3000"]
        self.cluster = Cluster(
            self.daemons, self.work, flags=lambda _: [*tls, *timing, *flags], client_tls=self.tls_flags()
        )
        self.start()
        self.wait_in_rotation(0, 1, 2)

    def wait_in_rotation(self, *members: int) -> None:
        """Waits until these members, which must have no streams open, get requests."""
        wait_for(f"requests to reach {members}", lambda: {self.served_by(LEAST_LOAD) for _ in range(6)} >= {*members})

    def tls_flags(self, identity: str = "client") -> list[Arg]:
        stem = self.certs / identity
        return ["--cacert", self.certs / "ca.crt", "--cert", f"{stem}.crt", "--key", f"{stem}.key"]

    def command(self, port: int, identity: str = "client") -> list[Arg]:
        """The gRPC command line client, with the proxy as its only endpoint."""
        timeouts = ["--dial-timeout=20s", "--command-timeout=20s"]
        return [QUORATE, "--endpoints", f"https://{ADDRESS}:{port}", *timeouts, *self.tls_flags(identity)]

    def cli(
        self, port: int, *args: Arg, identity: str = "client", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        return run(*self.command(port, identity), *args, check=check)

    def connect(
        self, port: int, identity: str | None = "client", source: str = "127.0.0.1"
    ) -> http.client.HTTPSConnection:
        """An HTTP/1.1 connection from the address `source`."""
        context = ssl.create_default_context(cafile=self.certs / "ca.crt")
        if identity:
            context.load_cert_chain(self.certs / f"{identity}.crt", self.certs / f"{identity}.key")
        return http.client.HTTPSConnection(ADDRESS, port, timeout=60, source_address=(source, 0), context=context)

    def post(
        self, port: int, path: str, body: object, identity: str | None = "client", source: str = "127.0.0.1"
    ) -> tuple[int | None, str]:
        """The status and body of a call to the JSON gateway, or None and the error if the connection fails."""
        with closing(self.connect(port, identity, source)) as connection:
            try:
                connection.request("POST", path, json.dumps(body))
                response = connection.getresponse()
                return response.status, response.read().decode()
            except (ConnectionError, ssl.SSLError) as error:
                return None, repr(error)

    def served_by(self, port: int, source: str = "127.0.0.1") -> int | None:
        """The index of the member that serves an HTTP read, or None if the read fails."""
        status, body = self.post(port, "/v3/kv/range", {"key": encode("k"), "serializable": True}, source=source)
        return self.index_of(json.loads(body)) if status == 200 else None

    def grpc_served_by(self, port: int) -> int:
        """The index of the member that serves a gRPC write."""
        return self.index_of(json.loads(self.cli(port, "put", "k", "v", "-w", "json").stdout))

    def index_of(self, response: dict[str, Any]) -> int:
        return self._member_ids.index(int(response["header"]["member_id"]))

    @cached_property
    def _member_ids(self) -> Sequence[int]:
        members = json.loads(self.cluster.cli("member", "list", "-w", "json", "--command-timeout=60s").stdout)
        return [member["ID"] for member in sorted(members["members"], key=lambda member: member["peerURLs"])]


class HttpWatch:
    """A watch through the JSON gateway. Unlike the command line client, it never reconnects."""

    def __init__(self, proxy: LoadBalancer, port: int, key: str) -> None:
        self._connection = proxy.connect(port)
        self._connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": encode(key)}}))
        self._response = self._connection.getresponse()
        self.member = proxy.index_of(self.next())

    def next(self) -> dict[str, Any]:
        result: dict[str, Any] = json.loads(self._response.readline())["result"]
        return result

    def wait_closed(self) -> None:
        with suppress(ConnectionError, ssl.SSLError, http.client.IncompleteRead):
            self._response.read()

    def close(self) -> None:
        self._connection.close()
