"""deploy/nagios: the object files under a real Nagios, with Debian's sample templates."""

import re
import shutil
from pathlib import Path

import pytest

from harness import DEPLOY, QUORATE
from harness.monitoring import install_monitor_certs, tls_cluster, with_test_addresses
from harness.process import Daemons, run, wait_for

pytestmark = pytest.mark.tools(apt=["nagios4-core"])

OK, WARNING, CRITICAL = range(3)
CLUSTER = "quorate-production"
MEMBERS = ["quorate-1", "quorate-2", "quorate-3"]


@pytest.fixture
def config(work: Path) -> Path:
    """The main configuration file. Intervals are in units of 2 seconds instead of minutes."""
    home = work / "nagios"
    (home / "objects").mkdir(parents=True)
    (home / "results").mkdir()
    for source in (DEPLOY / "nagios").glob("*.cfg"):
        text = with_test_addresses(source.read_text())
        text = text.replace("/usr/bin/quorate", str(work / "quorate")).replace("/etc/nagios4", str(home))
        (home / "objects" / source.name).write_text(text)
    for name in ("templates", "timeperiods", "contacts"):
        shutil.copy(f"/etc/nagios4/objects/{name}.cfg", home / "objects")
    # The sample contact's commands, which would send mail.
    (home / "objects/notify.cfg").write_text(
        "".join(
            f"define command {{\ncommand_name notify-{kind}-by-email\n"
            f"command_line /bin/echo '$HOSTNAME$ ${kind.upper()}STATE$' >> {home}/notifications\n}}\n"
            for kind in ("host", "service")
        )
    )
    files = ("log_file", "status_file", "lock_file", "temp_file", "object_cache_file", "query_socket")
    settings = {
        **{name: home / name for name in files},
        "cfg_dir": home / "objects",
        "temp_path": home,
        "check_result_path": home / "results",
        "nagios_user": "nagios",
        "nagios_group": "nagios",
        "illegal_macro_output_chars": "`~$&|'\"<>",
        "interval_length": 2,
        "status_update_interval": 2,
        "check_workers": 1,
        "check_for_updates": 0,
        "check_external_commands": 0,
        "retain_state_information": 0,
        "enable_flap_detection": 0,
        "use_syslog": 0,
    }
    (home / "nagios.cfg").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    run("chown", "--recursive", "nagios:", home)
    return home / "nagios.cfg"


def services(home: Path) -> dict[str, dict[str, str]]:
    """The status of each host's service, once it has been checked."""
    blocks = re.findall(r"servicestatus \{(.*?)\n\t\}", (home / "status_file").read_text(), flags=re.DOTALL)
    statuses = [dict(re.findall(r"^\t(\w+)=(.*)$", block, flags=re.MULTILINE)) for block in blocks]
    return {status["host_name"]: status for status in statuses if status["has_been_checked"] == "1"}


def wait_for_states(home: Path, expected: dict[str, int]) -> None:
    """Waits until these hosts' services are in these hard states."""

    def reached() -> bool:
        hard = {host: int(it["current_state"]) for host, it in services(home).items() if it["state_type"] == "1"}
        return expected.items() <= hard.items()

    wait_for(f"the states {expected}", reached, timeout=180)


def test_objects_pass_the_preflight_check(config: Path) -> None:
    output = run("nagios4", "--verify-config", config).stdout
    assert "Checked 4 services" in output
    assert re.search(r"Total Warnings: +0\nTotal Errors: +0", output), output


@pytest.mark.slow
def test_quorum_loss_goes_ok_critical_ok(daemons: Daemons, work: Path, config: Path) -> None:
    home = config.parent
    cluster = tls_cluster(daemons, work)
    install_monitor_certs(work, home / "quorate-certs", "nagios")
    # The nagios user may be unable to reach the build directory.
    shutil.copy(QUORATE, work / "quorate")
    # The test machine's disk must not decide the state. This also shows that a host's options reach the command.
    lenient = "--warning-fsync 1m --critical-fsync 1m --warning-disk 100 --critical-disk 100"
    hosts = home / "objects/hosts.cfg"
    hosts.write_text(hosts.read_text().replace("}", f"_QUORATE_OPTIONS {lenient}\n}}"))
    daemons.start("nagios", "nagios4", config)
    all_ok = dict.fromkeys([CLUSTER, *MEMBERS], OK)

    def wait_for_notification(state: str) -> None:
        def latest() -> list[str]:
            return re.findall(rf"{CLUSTER} (\w+)", (home / "notifications").read_text())[-1:]

        wait_for(f"a notification of {state}", lambda: latest() == [state])

    wait_for_states(home, all_ok)
    status = services(home)[CLUSTER]
    assert status["plugin_output"].startswith("QUORATE ")
    assert re.fullmatch(r"(\S+=[\d.]+[a-zA-Z%]*(;[\d.:~@]*){0,4} ?)+", status["performance_data"])

    cluster.members[2].kill()
    wait_for_states(home, {CLUSTER: WARNING, "quorate-3": CRITICAL})

    cluster.members[1].kill()
    wait_for_states(home, dict.fromkeys(all_ok, CRITICAL))
    wait_for_notification("CRITICAL")

    for index in (1, 2):
        cluster.start(index)
    wait_for_states(home, all_ok)
    wait_for_notification("OK")
    assert set(re.findall(r"^\S+", (home / "notifications").read_text(), flags=re.MULTILINE)) == {CLUSTER}
