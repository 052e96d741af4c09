"""What the tests of the monitoring integrations share: a cluster with client mTLS, and links into the manual."""

import re
import secrets
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from harness import QUORATE, ROOT
from harness.cluster import Cluster
from harness.process import Arg, Daemons, run, wait_for


def tls_cluster(daemons: Daemons, work: Path, flags: Callable[[int], Sequence[Arg]] = lambda _: ()) -> Cluster:
    """Three members that require client certificates. `work/certs` also gets one for the client `monitor`."""
    certs = work / "certs"
    run(QUORATE, "cert", "init", "--dir", certs, "--hosts", "127.0.0.11,127.0.0.12,127.0.0.13")
    run(QUORATE, "cert", "client", "monitor", "--dir", certs)
    server: list[Arg] = ["--cert-file", certs / "member.crt", "--key-file", certs / "member.key"]
    server += ["--trusted-ca-file", certs / "ca.crt", "--client-cert-auth"]
    client: list[Arg] = ["--cacert", certs / "ca.crt", "--cert", certs / "client.crt", "--key", certs / "client.key"]
    return Cluster(daemons, work, flags=lambda index: [*server, *flags(index)], client_tls=client)


def fill_keyspace(cluster: Cluster, name: str) -> None:
    """Writes until a keyspace with a small quota has the NOSPACE alarm."""

    def put() -> str:
        return cluster.cli(f"--keyspace={name}", "put", "filler", secrets.token_hex(60_000), check=False).stderr

    wait_for("NOSPACE", lambda: any("database space exceeded" in put() for _ in range(10)))


def install_monitor_certs(work: Path, directory: Path, owner: str) -> None:
    """Gives a monitoring tool the CA certificate and its own key pair, and no other key."""
    directory.mkdir(parents=True)
    for name in ("ca.crt", "monitor.crt", "monitor.key"):
        shutil.chown(shutil.copy(work / "certs" / name, directory), owner)


def with_test_addresses(text: str) -> str:
    """Replaces the example host names in `deploy/` with the addresses of `tls_cluster`."""
    return re.sub(r"quorate-(\d)\.example\.com", r"127.0.0.1\1", text)


def anchors(page: Path) -> set[str]:
    """The fragment identifiers of a Markdown page's headings."""
    prose = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.+)$", prose, flags=re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def link_exists(link: str) -> bool:
    """Whether `path#anchor`, relative to the checkout, names a file and one of its headings. The anchor is optional."""
    path, _, anchor = link.partition("#")
    return (ROOT / path).exists() and (not anchor or anchor in anchors(ROOT / path))
