"""Clients of the kube-apiserver on the loopback port in the argument.

For each of several resources, one task updates and lists an object every second, and another watches it. The API server has
a connection to the store for each resource. Further tasks probe `/livez`, and count the lists that refill its watch caches.
"""

import http.client
import json
import ssl
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from events import report

PORT = int(sys.argv[1])
RESOURCES = {"configmaps": "ConfigMap", "secrets": "Secret", "serviceaccounts": "ServiceAccount"}
INTERVAL_SECONDS = 1
CALL_TIMEOUT_SECONDS = 5
RELISTS_METRIC = "apiserver_watch_cache_initializations_total"
ERRORS = (OSError, http.client.HTTPException)


def connect(timeout: float | None) -> http.client.HTTPSConnection:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return http.client.HTTPSConnection("127.0.0.1", PORT, context=context, timeout=timeout)


def request(connection: http.client.HTTPSConnection, path: str, patch: Any = None) -> http.client.HTTPResponse:
    headers = {"Authorization": "Bearer admin-token", "Content-Type": "application/apply-patch+yaml"}
    connection.request("PATCH" if patch else "GET", path, json.dumps(patch) if patch else None, headers)
    response = connection.getresponse()
    if response.status >= http.HTTPStatus.BAD_REQUEST:
        failures = [line for line in response.read().decode().splitlines() if not line.startswith("[+]")]
        raise http.client.HTTPException(response.status, *failures)
    return response


def collection(resource: str) -> str:
    return f"/api/v1/namespaces/default/{resource}"


def repeat(task: str, call: Callable[[http.client.HTTPSConnection], object]) -> None:
    connection = connect(CALL_TIMEOUT_SECONDS)
    while True:
        try:
            call(connection)
            report(task, "served")
        except ERRORS as error:
            report(task, "failed-call", repr(error))
            connection.close()
        time.sleep(INTERVAL_SECONDS)


def update_and_list(resource: str) -> None:
    def call(connection: http.client.HTTPSConnection) -> None:
        metadata = {"name": "object", "annotations": {"time": str(time.time_ns())}}
        patch = {"apiVersion": "v1", "kind": RESOURCES[resource], "metadata": metadata}
        request(connection, f"{collection(resource)}/object?fieldManager=test", patch).read()
        request(connection, collection(resource)).read()

    repeat(f"calls-{resource}", call)


def watch(resource: str) -> None:
    task = f"watch-{resource}"
    while True:
        is_open, reason = False, "the server closed it"
        try:
            for line in request(connect(None), f"{collection(resource)}?watch=1"):
                if json.loads(line)["type"] == "ERROR":
                    reason = line.decode()
                    break
                is_open = True
                report(task, "served")
        except ERRORS as error:
            reason = repr(error)
        if is_open:
            report(task, "ended-watch", reason)
        time.sleep(INTERVAL_SECONDS)


def count_relists() -> None:
    """Reports each initialization of a watch cache after its first."""
    seen: dict[str, int] = {}
    while True:
        try:
            lines = request(connect(None), "/metrics").read().decode().splitlines()
        except ERRORS:
            lines = []
        for series, count in (line.split() for line in lines if line.startswith(RELISTS_METRIC)):
            for _ in range(seen.get(series, 1), int(count)):
                report("relists", "relist", series)
            seen[series] = int(count)
        if seen:
            report("relists", "counted")
        # The page is expensive.
        time.sleep(5)


def main() -> None:
    for resource in RESOURCES:
        threading.Thread(target=update_and_list, args=(resource,)).start()
        threading.Thread(target=watch, args=(resource,)).start()
    threading.Thread(target=count_relists).start()
    repeat("livez", lambda connection: request(connection, "/livez").read())


main()
