"""Runs commands and daemons, and waits for conditions."""

import os
import signal
import subprocess
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")
Arg = str | int | Path


def run(
    *args: Arg,
    check: bool = True,
    env: Mapping[str, str] | None = None,
    cwd: Path | None = None,
    stdin: str = "",
    timeout: float = 300,
) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, with `env` added to the environment. A failure includes the output."""
    argv = [str(arg) for arg in args]
    full_env = {**os.environ, **(env or {})}
    result = subprocess.run(argv, capture_output=True, text=True, env=full_env, cwd=cwd, input=stdin, timeout=timeout)
    assert not check or result.returncode == 0, f"{argv} exited {result.returncode}:\n{result.stdout}\n{result.stderr}"
    return result


def wait_for(what: str, condition: Callable[[], T | None], timeout: float = 90) -> T:
    """Polls until `condition` returns a true value, and returns it. Connection errors count as false."""
    deadline = time.monotonic() + timeout
    while True:
        try:
            if value := condition():
                return value
            last: object = value
        except OSError as error:
            last = error
        assert time.monotonic() < deadline, f"timed out after {timeout} s waiting for {what}; last result: {last!r}"
        time.sleep(0.25)


class Daemon:
    """A background process in its own process group. Its output is appended to `log`."""

    def __init__(self, args: list[str], log: Path, env: Mapping[str, str] | None, cwd: Path | None) -> None:
        self.log = log
        with log.open("a") as file:
            self.process = subprocess.Popen(
                args,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env={**os.environ, **(env or {})},
                cwd=cwd,
                start_new_session=True,
            )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def stop(self) -> int:
        """Sends SIGTERM and returns the exit code."""
        self.process.terminate()
        return self.process.wait(timeout=90)

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Daemons:
    """The background processes of one test."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.started: list[Daemon] = []

    def start(self, name: str, *args: Arg, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> Daemon:
        daemon = Daemon([str(arg) for arg in args], self.logs / f"{name}.log", env, cwd)
        self.started.append(daemon)
        return daemon

    def close(self) -> None:
        """Kills them all and prints the end of each log, which pytest shows if the test failed."""
        for daemon in self.started:
            daemon.kill()
        for log, daemon in {daemon.log: daemon for daemon in self.started}.items():
            print(f"--- {log}", *daemon.output().splitlines()[-25:], sep="\n")
