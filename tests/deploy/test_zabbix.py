"""deploy/zabbix: the template, imported into a real Zabbix that monitors three members over mTLS."""

import itertools
import re
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import yaml

from harness import DEPLOY
from harness.monitoring import fill_keyspace, install_monitor_certs, link_exists, tls_cluster
from harness.process import Daemons, run, wait_for
from harness.zabbix import PACKAGES, Zabbix

TEMPLATE = DEPLOY / "zabbix/quorate.yaml"


def test_template_is_consistent() -> None:
    """Zabbix has no linter, and imports a template with undefined macros without complaint."""
    text = TEMPLATE.read_text()
    export = yaml.safe_load(text)["zabbix_export"]
    (template,) = export["templates"]
    uuids = re.findall(r"uuid: (\S+)", text)
    assert len(set(uuids)) == len(uuids)
    assert all(re.fullmatch(r"[0-9a-f]{12}4[0-9a-f]{3}[89ab][0-9a-f]{15}", uuid) for uuid in uuids)

    used = re.findall(r"\{\$[^}]+\}", str([template["items"], export["triggers"]]))
    assert set(used) == {macro["macro"] for macro in template["macros"]}
    keys = {f"/{template['template']}/{item['key']}" for item in template["items"]}
    for trigger in export["triggers"]:
        assert set(re.findall(r"\((/[^,)]+)", trigger["expression"])) <= keys, trigger["name"]
        assert link_exists(trigger["description"].removeprefix("See ")), trigger["name"]


def import_template(zabbix: Zabbix) -> str:
    """Returns the template's id."""
    update = {"createMissing": True, "updateExisting": True}
    rules = dict.fromkeys(("groups", "templates", "items", "triggers", "graphs"), update)
    assert zabbix.call("configuration.import", format="yaml", source=TEMPLATE.read_text(), rules=rules)
    (template,) = zabbix.call("template.get", filter={"host": "Quorate by HTTP"})
    return template["templateid"]


def add_restarted_idle_member(zabbix: Zabbix, template: str) -> str:
    """A member that is back at the same number of fsyncs after each restart, which took 5 µs longer. Returns its id."""
    scrapes = itertools.count(1)

    class Metrics(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            fsync = "etcd_disk_wal_fsync_duration_seconds"
            self.send_response(200)
            self.end_headers()
            page = f"process_start_time_seconds 1\n{fsync}_count 4\n{fsync}_sum {next(scrapes) * 5e-6:f}\n"
            self.wfile.write(page.encode())

    server = HTTPServer(("127.0.0.1", 0), Metrics)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    macros = {"INTERVAL": "3s", "SCHEME": "http", "PORT": str(server.server_port), "TLS.CERT": "", "TLS.KEY": ""}
    (group,) = zabbix.call("hostgroup.create", name="Idle")["groupids"]
    return add_host(zabbix, "idle", group, template, "127.0.0.1", macros)


def add_host(zabbix: Zabbix, name: str, group: str, template: str, address: str, macros: dict[str, str]) -> str:
    (host,) = zabbix.call(
        "host.create",
        host=name,
        groups=[{"groupid": group}],
        templates=[{"templateid": template}],
        interfaces=[{"type": 1, "main": 1, "useip": 1, "ip": address, "dns": "", "port": "10050"}],
        macros=[{"macro": f"{{$QUORATE.{macro}}}", "value": value} for macro, value in macros.items()],
    )["hostids"]
    return host


@pytest.mark.slow
@pytest.mark.tools(apt=[*PACKAGES, "openssl"])
def test_items_fill_and_triggers_follow_faults(daemons: Daemons, work: Path) -> None:
    zabbix = Zabbix(daemons, work / "zabbix")
    template = import_template(zabbix)
    assert import_template(zabbix) == template, "importing again must update the template in place"

    quota_bytes = 4 << 20
    flags = ["--quota-backend-bytes", quota_bytes, "--backup-url", (work / "archive").as_uri()]
    cluster = tls_cluster(daemons, work, lambda _: flags)
    certs = work / "zabbix/certs"
    install_monitor_certs(work, certs, "zabbix")
    for suffix in ("crt", "key"):
        (certs / f"monitor.{suffix}").rename(certs / f"quorate-monitor.{suffix}")
    run("openssl", "rehash", certs)

    (group,) = zabbix.call("hostgroup.create", name="Quorate")["groupids"]
    for index, address in enumerate(cluster.addresses):
        macros = {"INTERVAL": "3s", "DOWN.TIME": "30s", "NO_LEADER.TIME": "10s", "BACKUP.BASE.AGE.MAX": "1s"}
        macros |= {"HEALTH.TIME": "10s"}
        if index == 0:
            # Thresholds that any certificate, disk and backup exceed.
            macros |= {"CERT.WARN": "36500d", "FSYNC.SECONDS.MAX": "0", "DISK.FREE.PERCENT.MIN": "101"}
            macros |= {"BACKUP.LAG.MAX": "-1", "FSYNC.UPTIME.MIN": "0"}
        add_host(zabbix, f"n{index + 1}", group, template, address, macros)
    idle_host = add_restarted_idle_member(zabbix, template)
    zabbix.start_server(certs)

    def items() -> list[dict]:
        fields = ["key_", "lastclock", "lastvalue", "error"]
        return [it for it in zabbix.call("item.get", groupids=group, output=fields) if it["key_"] != "quorate.metrics"]

    def values(key: str) -> list[float]:
        return sorted(float(item["lastvalue"]) for item in items() if item["key_"] == f"quorate.{key}")

    def triggers() -> list[dict]:
        return zabbix.call(
            "trigger.get", groupids=group, output=["description", "value", "error"], selectHosts=["host"]
        )

    def problems() -> set[tuple[str, str]]:
        firing = (trigger for trigger in triggers() if trigger["value"] == "1")
        return {(it["hosts"][0]["host"], it["description"].removeprefix("Quorate: ")) for it in firing}

    def filled_under_load() -> bool:
        cluster.cli("put", "key", "value", check=False)
        return all(item["lastclock"] != "0" for item in items()) and any(values("requests.rate"))

    try:
        wait_for("every item to have a value", filled_under_load, timeout=180)
    finally:
        print("Items without a value:", [item for item in items() if item["lastclock"] == "0"])
    wait_for("one leader", lambda: values("is_leader") == [0, 0, 1])
    wait_for("the key count", lambda: values("keys") == [1, 1, 1])
    assert values("db.quota") == [quota_bytes] * 3
    wait_for("every trigger to be evaluated", lambda: not any(trigger["error"] for trigger in triggers()))
    strict = {("n1", name) for name in ("Certificate expires soon", "WAL fsync is slow", "Disk is nearly full")}
    strict |= {("n1", "Backup is lagging"), (f"n{cluster.leader() + 1}", "Base snapshot is old")}
    wait_for("the strict thresholds to be exceeded", lambda: filled_under_load() and strict <= problems())
    assert ("n2", "Certificate expires soon") not in problems()

    outage = {("n1", "Member has no leader"), ("n1", "A peer is unreachable")}
    outage |= {(host, "Member is unreachable") for host in ("n2", "n3")}
    wait_for("a healthy cluster", lambda: not outage & problems())
    for index in (1, 2):
        cluster.members[index].kill()
    wait_for("the quorum loss", lambda: outage <= problems(), timeout=180)
    for index in (1, 2):
        cluster.start(index)
    wait_for("the recovery", lambda: not outage & problems(), timeout=180)

    fsync = {"description": "Quorate: WAL fsync is slow"}
    (slow,) = zabbix.call("trigger.get", hostids=idle_host, filter=fsync, output=["value", "error"])
    assert (slow["value"], slow["error"]) == ("0", "")

    def is_critical() -> bool:
        return any(name == "Cluster health is CRITICAL" for _, name in problems())

    wait_for("a verdict that is not critical", lambda: not is_critical() and values("health.critical") == [0, 0, 0])
    cluster.cli("keyspace", "create", "orders", "--quota=1MiB", "--command-timeout=60s")
    fill_keyspace(cluster, "orders")
    assert cluster.cli("check", "health", check=False).returncode == 2
    wait_for("the named keyspace's alarm", is_critical)

    full = {("n1", "Quota is nearly full"), ("n1", "NOSPACE alarm")}
    assert not full & problems()

    def fill() -> bool:
        cluster.cli("put", "filler", "x" * 120_000, check=False)
        firing = problems()
        return full <= firing and any(name == "Requests are failing" for _, name in firing)

    wait_for("the full database", fill, timeout=180)
