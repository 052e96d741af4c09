"""deploy/prometheus: the rules under promtool, then a real Prometheus and Alertmanager watching two clusters."""

import json
import math
import re
import shutil
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import combinations
from pathlib import Path
from urllib.parse import urlencode

import pytest
import yaml

from harness import DEPLOY, QUORATE, ROOT
from harness.cluster import Cluster, http_get
from harness.monitoring import (
    anchors,
    fill_keyspace,
    install_monitor_certs,
    link_exists,
    tls_cluster,
    with_test_addresses,
)
from harness.process import Arg, Daemons, run, wait_for

pytestmark = pytest.mark.tools(apt=["prometheus", "prometheus-alertmanager"])

SOURCE = DEPLOY / "prometheus"
API = "http://127.0.0.1:9090/api/v1"
STAGING = "127.0.0.21"
STAGING_QUOTA_BYTES = 4 << 20


def rules() -> list[dict]:
    files = [yaml.safe_load(path.read_text()) for path in sorted(SOURCE.glob("rules/*.yml"))]
    return [rule for file in files for group in file["groups"] for rule in group["rules"]]


def alerts() -> list[dict]:
    return [rule for rule in rules() if "alert" in rule]


def dashboard() -> dict:
    return json.loads((SOURCE / "dashboard.json").read_text())


def selectors(expression: str) -> set[str]:
    """The series selectors of a PromQL expression, with their label matchers."""
    bare = re.sub(r"\b(by|on|without) \([^)]*\)|\[\w+\]|\boffset \w+|\b(and|or|unless|group_left)\b", " ", expression)
    # The string arguments of `label_replace` are not selectors.
    bare = re.sub(r', "[^"]*"', " ", bare)
    return set(re.findall(r"(?<![\w.])[a-z][\w:]*+(?!\s*\()(?:\{[^}]*\})?", bare))


def query(expression: str) -> list[dict]:
    status, body = http_get(f"{API}/query?{urlencode({'query': expression})}")
    assert status == 200, f"{expression}: {body}"
    return json.loads(body)["data"]["result"]


def by_cluster(expression: str) -> dict[str, float]:
    return {series["metric"]["quorate_cluster"]: float(series["value"][1]) for series in query(expression)}


def has_data(expression: str) -> bool:
    return any(math.isfinite(float(series["value"][1])) for series in query(expression))


@pytest.fixture
def production(daemons: Daemons, work: Path) -> Cluster:
    """Three members with every option that adds metrics."""

    def flags(index: int) -> list[Arg]:
        paths = ["--audit-log-path", work / f"audit{index}", "--wal-dir", work / f"wal{index}"]
        return ["--metrics", "extensive", "--backup-url", (work / "archive").as_uri(), *paths]

    return tls_cluster(daemons, work, flags)


@pytest.fixture
def config(daemons: Daemons, work: Path, production: Cluster) -> Path:
    """A copy of deploy/prometheus that targets `production`, and a second cluster of one member, `staging`."""
    client, peer = f"https://{STAGING}:2379", f"http://{STAGING}:2380"
    certs = work / "certs"
    run(QUORATE, "cert", "member", "staging", "--dir", certs, "--hosts", STAGING)
    daemons.start(
        "staging",
        *(QUORATE, "server", "--data-dir", work / "staging", "--quota-backend-bytes", STAGING_QUOTA_BYTES),
        *("--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer),
        *("--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}"),
        *("--cert-file", certs / "staging.crt", "--key-file", certs / "staging.key"),
    )
    wait_for("staging to serve", lambda: put_to_staging(work, "ready", "yes") == "")

    directory = Path(shutil.copytree(SOURCE, work / "config"))
    install_monitor_certs(work, directory / "quorate-certs", "root")
    targets = directory / "quorate-targets.yml"
    targets.write_text(with_test_addresses(targets.read_text()))
    add_targets(directory, {"quorate_cluster": "staging"}, f"{STAGING}:2379")
    return directory


def add_targets(config: Path, labels: dict[str, str], *targets: str) -> None:
    with (config / "quorate-targets.yml").open("a") as file:
        yaml.safe_dump([{"labels": labels, "targets": list(targets)}], file)


def put_to_staging(work: Path, key: str, value: str) -> str:
    """Returns the error message, which is empty on success."""
    connection = ("--endpoints", f"https://{STAGING}:2379", "--cacert", work / "certs/ca.crt")
    result = run(QUORATE, *connection, "put", key, stdin=value, check=False)
    return result.stderr if result.returncode else ""


def start_prometheus(daemons: Daemons, config: Path) -> None:
    run("promtool", "check", "config", config / "prometheus.yml")
    daemons.start(
        "prometheus",
        *("prometheus", f"--config.file={config}/prometheus.yml", f"--storage.tsdb.path={config}/data"),
        "--web.listen-address=127.0.0.1:9090",
    )
    wait_for("Prometheus to be ready", lambda: http_get("http://127.0.0.1:9090/-/ready")[0] == 200)
    up = 'sum by (quorate_cluster) (up{quorate_cluster!=""})'
    wait_for("every member to be scraped", lambda: by_cluster(up) == {"production": 3, "staging": 1})


@pytest.fixture
def notifications() -> Iterator[list[dict]]:
    """The alerts that have reached the webhook in alertmanager.yml."""
    received: list[dict] = []

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["alerts"])
            self.send_response(200)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 5001), Webhook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield received
        server.shutdown()


def test_configuration_passes_promtool_and_amtool() -> None:
    run("promtool", "check", "config", "--syntax-only", SOURCE / "prometheus.yml")
    run("promtool", "check", "rules", "--lint-fatal", *SOURCE.glob("rules/*.yml"))
    run("amtool", "check-config", SOURCE / "alertmanager.yml")


def test_rule_unit_tests_pass_and_fire_every_alert() -> None:
    files = sorted(SOURCE.glob("tests/*.yml"))
    run("promtool", "test", "rules", *files)
    cases = [case for path in files for case in yaml.safe_load(path.read_text())["tests"]]
    fired = {check["alertname"] for case in cases for check in case["alert_rule_test"] if check.get("exp_alerts")}
    assert fired == {alert["alert"] for alert in alerts()}


def test_every_alert_links_to_its_own_runbook() -> None:
    links = {alert["alert"]: alert["annotations"]["runbook_url"] for alert in alerts()}
    assert links == {name: f"docs/operations/RUNBOOKS.md#{name.lower()}" for name in links}
    assert anchors(ROOT / "docs/operations/RUNBOOKS.md") == {"alert-runbooks", *(name.lower() for name in links)}


def test_dashboard_panels_do_not_overlap_and_select_one_cluster() -> None:
    panels = dashboard()["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    for a, b in combinations((panel["gridPos"] for panel in panels), 2):
        assert any(a[at] + a[size] <= b[at] or b[at] + b[size] <= a[at] for at, size in ("xw", "yh")), (a, b)
    for panel in panels:
        if panel["type"] != "row":
            assert panel["datasource"]["uid"] == "${datasource}"
            assert all('quorate_cluster="$cluster"' in target["expr"] for target in panel["targets"]), panel["title"]


def test_every_dashboard_query_and_rule_selector_returns_data(
    daemons: Daemons, work: Path, config: Path, production: Cluster
) -> None:
    main = config / "prometheus.yml"
    main.write_text(main.read_text().replace("_interval: 15s", "_interval: 3s"))
    # A target without the cluster label, for the rule that reports one.
    add_targets(config, {}, f"{STAGING}:2379")
    backup = ("--backup-url", (work / "orders-archive").as_uri())
    production.cli("keyspace", "create", "orders", *backup, "--command-timeout=60s")
    # A backup that fails, because a health finding has a series only while it lasts.
    (work / "not-a-directory").touch()
    failing = ("--backup-url", (work / "not-a-directory/archive").as_uri())
    production.cli("keyspace", "create", "unsaved", *failing, "--quota=1MiB", "--command-timeout=60s")
    # And a critical one, which only a named keyspace has.
    fill_keyspace(production, "unsaved")
    start_prometheus(daemons, config)

    queries = {
        target["expr"].replace("$cluster", "production").replace("$__rate_interval", "1m")
        for panel in dashboard()["panels"]
        for target in panel.get("targets", [])
    }
    named = {selector for rule in rules() for selector in selectors(rule["expr"])}
    recorded = {rule["record"] for rule in rules() if "record" in rule}
    assert recorded <= {selector.partition("{")[0] for selector in named}, "unused, or missed by `selectors`"
    empty = queries | named

    def load_and_query() -> bool:
        for index in range(3):
            production.cli("put", f"key{index}", "value", check=False)
            production.cli("get", "key", "--prefix", check=False)
        empty.difference_update([expression for expression in empty if has_data(expression)])
        return not empty

    try:
        wait_for("every query to return data", load_and_query)
    finally:
        print("Queries without data:", *sorted(empty), sep="\n")

    tiles = {panel["title"]: panel["targets"][0]["expr"] for panel in dashboard()["panels"] if panel["type"] == "stat"}

    def tile(title: str, cluster: str) -> float:
        (series,) = query(tiles[title].replace("$cluster", cluster))
        return float(series["value"][1])

    assert tile("Health", "production") == 2 and tile("Alarms", "production") > 0

    healthy = "quorate_cluster:healthy_voters:sum"
    wait_for("a count per cluster", lambda: by_cluster(healthy) == {"production": 3, "staging": 1})
    groups = json.loads(http_get(f"{API}/rules")[1])["data"]["groups"]
    loaded = [rule for group in groups for rule in group["rules"]]
    assert len(loaded) == len(rules())
    assert [rule for rule in loaded if rule["health"] == "err"] == []

    (variable,) = (variable for variable in dashboard()["templating"]["list"] if variable["name"] == "cluster")
    metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]).groups()
    assert json.loads(http_get(f"{API}/label/{label}/values?match[]={metric}")[1])["data"] == ["production", "staging"]


@pytest.mark.slow
def test_faults_reach_the_alertmanager_webhook(
    daemons: Daemons, work: Path, config: Path, production: Cluster, notifications: list[dict]
) -> None:
    """Uses the shipped intervals and `for` durations. Each cluster gets a different fault."""
    daemons.start(
        "alertmanager",
        *("prometheus-alertmanager", f"--config.file={config}/alertmanager.yml", f"--storage.path={work}/alerts"),
        *("--web.listen-address=127.0.0.1:9093", "--cluster.listen-address="),
    )
    start_prometheus(daemons, config)

    def notified(status: str, name: str) -> list[dict]:
        return [alert for alert in notifications if (alert["status"], alert["labels"]["alertname"]) == (status, name)]

    for index in (1, 2):
        production.members[index].kill()
    errors = (put_to_staging(work, f"filler{index}", "x" * (STAGING_QUOTA_BYTES // 32)) for index in range(64))
    assert any("database space exceeded" in error for error in errors)

    def failures_burn_the_budget() -> bool:
        assert production.cli("put", "key", "value", check=False).returncode != 0
        return by_cluster('quorate_cluster:slo_burn:ratio_rate5m{slo="availability"}').get("production", 0) > 14.4

    wait_for("failed writes to count against the SLO", failures_burn_the_budget, timeout=180)
    (alert, *_) = wait_for("QuorateNoQuorum", lambda: notified("firing", "QuorateNoQuorum"), timeout=300)
    assert alert["labels"]["severity"] == "critical"
    assert link_exists(alert["annotations"]["runbook_url"])
    wait_for("QuorateNoSpaceAlarm", lambda: notified("firing", "QuorateNoSpaceAlarm"), timeout=300)
    assert 0.9 < by_cluster("instance:quorate_quota_used:ratio")["staging"] < 1.1

    for index in (1, 2):
        production.start(index)
    wait_for("the alert to resolve", lambda: notified("resolved", "QuorateNoQuorum"), timeout=300)
    for name, cluster in (("QuorateNoQuorum", "production"), ("QuorateNoSpaceAlarm", "staging")):
        assert {alert["labels"]["quorate_cluster"] for alert in notified("firing", name)} == {cluster}
