"""Support for the tests of `deploy/` and the console: tools, processes, hosts and clusters."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
DEPLOY = ROOT / "deploy"
QUORATE = Path(os.environ["QUORATE_BIN"]).resolve()
