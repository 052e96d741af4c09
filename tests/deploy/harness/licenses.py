"""Checks the licence texts in an unpacked tarball, package or image."""

import gzip
import re
from pathlib import Path

THIRD_PARTY = "share/doc/quorate/third-party"


def licensed_crates(prefix: Path) -> set[tuple[str, str]]:
    """The name and version of each crate that has a text under a prefix such as `/usr`."""
    text = (prefix / THIRD_PARTY / "crates.txt").read_text()
    return set(re.findall(r"^([\w-]+) (\d\S+) \(.*\): ", text, flags=re.MULTILINE))


def assert_licenses(prefix: Path) -> None:
    names = {name for name, _ in licensed_crates(prefix)}
    assert {"openraft", "redb", "aws-lc-sys", "kube"} <= names and not {"proptest", "quorate-core"} & names
    text = (prefix / THIRD_PARTY / "crates.txt").read_text()
    # The Apache and MIT licences, a crate's copyright line, a NOTICE file and the terms of a bundled C library.
    for words in ("END OF TERMS", "free of charge", "Tokio Contributors", "): NOTICE", "For Zstandard software"):
        assert words in text
    with gzip.open(prefix / THIRD_PARTY / "rust-standard-library.html.gz") as page:
        assert b"Rust Standard Library" in page.read()


def assert_image_licenses(root: Path) -> None:
    assert_licenses(root / "usr")
    for path, words in {
        "doc/libc6/copyright": "GNU C Library",
        "doc/libgcc-s1/copyright": "GCC RUNTIME LIBRARY EXCEPTION",
        "doc/ca-certificates/copyright": "Mozilla Public License",
        "common-licenses/LGPL-2.1": "GNU LESSER GENERAL PUBLIC LICENSE",
    }.items():
        assert words in (root / "usr/share" / path).read_text()
