"""The primaries of several Patroni clusters, on Patroni's own etcd3 classes and without PostgreSQL.

Each makes the calls of Patroni's main loop, and reports a demotion where `patroni.ha` would stop PostgreSQL: when it cannot
read the cluster, or can neither renew nor acquire the leader key.

The arguments are the number of clusters, `discover` or `fixed` for the list of members, and the members' URLs.
"""

import logging
import sys
import threading
import time
from typing import Any

from etcd import EtcdException
from events import report
from patroni.dcs import AbstractDCS, get_dcs
from patroni.exceptions import DCSError

NAME = "primary"
# The TTL and the timeout are Patroni's defaults. With its default of 10 s, the loop could miss most of an incident.
TIMING = {"ttl": 30, "retry_timeout": 10, "loop_wait": 2}


def connect(config: dict[str, Any]) -> AbstractDCS:
    """Patroni exits if it gets no lease at startup, and its supervisor starts it again."""
    while True:
        try:
            return get_dcs(config)
        except EtcdException:
            logging.exception("cannot start")


def lead(task: str, dcs: AbstractDCS) -> None:
    is_primary = False
    while True:
        try:
            cluster = dcs.get_cluster()
            if cluster.leader is not None and cluster.leader.name == NAME:
                has_key = dcs.update_leader(cluster, None)
            else:
                has_key = dcs.attempt_to_acquire_leader()
            problem = None if has_key else "the leader key was not renewed"
        except DCSError as error:
            problem = repr(error)
        if problem is None:
            report(task, "served")
            if not dcs.touch_member({"role": "primary", "xlog_location": time.time_ns()}):
                report(task, "failed-call", "the member key was not updated")
        elif is_primary:
            report(task, "demotion", problem)
        is_primary = problem is None
        time.sleep(TIMING["loop_wait"])


def main() -> None:
    logging.basicConfig(level=logging.WARNING, format="%(created).3f %(threadName)s %(message)s")
    count, members, *urls = sys.argv[1:]
    for index in range(int(count)):
        etcd3 = {"hosts": [url.removeprefix("http://") for url in urls], "use_proxies": members == "fixed"}
        dcs = connect({"etcd3": etcd3, "namespace": "/patroni/", "scope": f"db{index}", "name": NAME, **TIMING})
        task = f"primary-{index}"
        threading.Thread(target=lead, args=(task, dcs), name=task).start()


main()
