"""Reads the examples of the manual, so that tests run what it says."""

import re

from harness import ROOT


def examples(page: str, heading: str, language: str) -> list[str]:
    """The fenced blocks in one language, from a heading of a page in `docs` up to the next heading."""
    text = (ROOT / "docs" / page).read_text()
    section = text.split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(f"```{language}\n(.*?)```", section, re.DOTALL)
