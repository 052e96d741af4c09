"""Reports what a program has suffered, in the format that tests/harness/incidents/harm.rs describes."""

import os
import time


def report(task: str, kind: str, detail: object = "") -> None:
    text = " ".join(str(detail).split())
    # One write, so that the lines of several threads do not mix.
    os.write(1, f"event {time.time_ns() // 1_000_000} {task} {kind} {text}\n".encode())
