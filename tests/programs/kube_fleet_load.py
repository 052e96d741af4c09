"""Creates and watches ConfigMaps on several kube-apiservers, and checks that no write and no event is lost.

The arguments are their ports on loopback. It prints `running` once all accept writes, and stops on a line of input.
"""

import http.client
import json
import ssl
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

PATH = "/api/v1/namespaces/default/configmaps"
TIMEOUT_SECONDS = 120


def request(port: int, method: str, query: str = "", body: Any = None) -> http.client.HTTPResponse:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=TIMEOUT_SECONDS)
    headers = {"Authorization": "Bearer admin-token", "Content-Type": "application/json", "Connection": "close"}
    connection.request(method, PATH + query, json.dumps(body) if body else None, headers)
    return connection.getresponse()


def create(port: int, name: str) -> bool:
    """Returns whether the write was acknowledged."""
    with request(port, "POST", body={"metadata": {"name": name}}) as response:
        return response.status == http.HTTPStatus.CREATED


def listing(port: int) -> tuple[set[str], str]:
    with request(port, "GET") as response:
        found = json.load(response)
    return {item["metadata"]["name"] for item in found["items"]}, found["metadata"]["resourceVersion"]


def wait_until_writable(port: int) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        try:
            if create(port, f"{port}-first-{time.monotonic_ns()}"):
                return
        except OSError:
            pass
        time.sleep(0.5)
    raise TimeoutError(f"the kube-apiserver on port {port} accepts no writes")


def watch(port: int, version: str) -> list[str]:
    """Follows one watch up to the last object. It is never restarted, so an expired version is a failure."""
    names = []
    with request(port, "GET", f"?watch=1&resourceVersion={version}") as response:
        for line in response:
            event = json.loads(line)
            assert event["type"] == "ADDED", event
            names.append(event["object"]["metadata"]["name"])
            if "-last-" in names[-1]:
                return names
    raise AssertionError(f"the watch on port {port} ended after {len(names)} events")


def check(port: int, stop: threading.Event, pool: ThreadPoolExecutor) -> None:
    before, version = listing(port)
    watched = pool.submit(watch, port, version)
    acknowledged, attempts = set(), 0
    while not stop.wait(0.1):
        attempts += 1
        if create(port, f"{port}-{attempts}"):
            acknowledged.add(f"{port}-{attempts}")
    assert create(port, f"{port}-last-0"), "the last write failed"
    events, (stored, _) = watched.result(TIMEOUT_SECONDS), listing(port)
    assert acknowledged, "no write succeeded"
    assert acknowledged <= stored, f"lost writes: {acknowledged - stored}"
    assert sorted(events) == sorted(stored - before), f"the watch differs in {set(events) ^ (stored - before)}"
    assert all(name.startswith(f"{port}-") for name in stored), "objects of another keyspace"
    print(f"port {port}: {len(acknowledged)} of {attempts} writes acknowledged", file=sys.stderr)


def main() -> None:
    ports, stop = [int(port) for port in sys.argv[1:]], threading.Event()
    for port in ports:
        wait_until_writable(port)
    with ThreadPoolExecutor(2 * len(ports)) as pool:
        checks = [pool.submit(check, port, stop, pool) for port in ports]
        print("running")
        sys.stdin.readline()
        stop.set()
        for result in checks:
            result.result()
    print("ok")


main()
