#!/usr/bin/env python3
"""Writes schema.txt, the protobuf field names of the stable Kubernetes kinds.

Usage: generate_schema.py KUBE_APISERVER > schema.txt

The source is the type information in a Linux amd64 build of kube-apiserver (see Go's internal/abi/type.go). Unlike the
.proto files, it has the JSON names, and tells which fields are inlined and which zero values mean "not set".
"""

import re
import struct
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

# Go's reflect.Kind.
BOOL, INT32, INT64, UINT8, MAP, POINTER, SLICE, STRING, STRUCT = 1, 5, 6, 8, 21, 22, 23, 24, 25
SCALARS = {BOOL: "bool", INT32: "int", INT64: "int", STRING: "string"}
# Messages that are a single value in JSON. protobuf.rs converts them.
SPECIAL = {
    "meta/v1.Time": "time",
    "meta/v1.MicroTime": "microtime",
    "meta/v1.FieldsV1": "json",
    "pkg/runtime.RawExtension": "json",
    "api/resource.Quantity": "quantity",
    "util/intstr.IntOrString": "intorstring",
}


class Binary:
    """The section of a Go executable that describes its types. A type is an address in it."""

    def __init__(self, path: Path) -> None:
        self.data = path.read_bytes()
        (table,) = struct.unpack_from("<Q", self.data, 0x28)
        count, names_index = struct.unpack_from("<HH", self.data, 0x3C)
        sections = [struct.unpack_from("<IIQQQQ", self.data, table + 64 * index) for index in range(count)]
        names = sections[names_index][4]
        by_name = {self.data[names + it[0] : self.data.index(0, names + it[0])]: it for it in sections}
        # Only a position-independent executable has the first.
        address, offset, size = (by_name.get(b".data.rel.ro") or by_name[b".rodata"])[3:]
        self.base: int = address
        self.data = self.data[offset : offset + size]

    def number(self, address: int, size: int = 8) -> int:
        return int.from_bytes(self.at(address, size), "little")

    def at(self, address: int, size: int) -> bytes:
        return self.data[address - self.base : address - self.base + size]

    def text(self, address: int) -> tuple[str, int]:
        """A string that follows its length, and the address after it."""
        length, start = self.number(address, 1), address + 1
        if length >= 128:
            length, start = length - 128 + 128 * self.number(start, 1), start + 1
        return self.at(start, length).decode(errors="replace"), start + length

    def kind(self, type_: int) -> int:
        return self.number(type_ + 23, 1) & 31

    def package(self, struct_: int) -> str:
        return self.text(self.base + self.number(struct_ + 80, 4) + 1)[0]

    def name(self, struct_: int) -> str:
        """Such as `apps/v1.Deployment`."""
        name = self.text(self.base + self.number(struct_ + 40, 4) + 1)[0].rpartition(".")[2]
        return "/".join(self.package(struct_).split("/")[-2:]) + "." + name

    def element(self, type_: int) -> int:
        return self.number(type_ + (56 if self.kind(type_) == MAP else 48))

    def structs(self) -> Iterator[int]:
        """The named structs that are aligned to 8 bytes."""
        for match in re.finditer(rb"[\x07\x0f]\x08\x08\x19", self.data):
            if match.start() % 8 == 4:
                yield self.base + match.start() - 20

    def fields(self, struct_: int) -> Iterator[tuple[dict[str, str], int]]:
        """The tags and the type of each field that has tags."""
        for index in range(self.number(struct_ + 64)):
            field = self.number(struct_ + 56) + 24 * index
            name = self.number(field)
            if self.number(name, 1) & 2:
                tags = self.text(self.text(name + 1)[1])[0]
                yield dict(re.findall(r'(\w+):"([^"]*)"', tags)), self.number(field + 8)


def type_name(binary: Binary, type_: int, messages: dict[str, str]) -> str:
    """Also adds the messages that the type refers to."""
    kind = binary.kind(type_)
    if kind in SCALARS:
        return SCALARS[kind]
    if kind == STRUCT:
        name = binary.name(type_)
        if name not in SPECIAL and name not in messages:
            messages[name] = ""
            messages[name] = " ".join(describe_fields(binary, type_, messages))
        return SPECIAL.get(name, name)
    if kind == SLICE and binary.kind(binary.element(type_)) == UINT8:
        return "bytes"
    element = type_name(binary, binary.element(type_), messages)
    return {POINTER: "", SLICE: "[]", MAP: "{}"}[kind] + element


def describe_fields(binary: Binary, struct_: int, messages: dict[str, str]) -> Iterator[str]:
    for tags, type_ in binary.fields(struct_):
        if tags.get("protobuf", "-") == "-":
            continue
        name, *options = tags.get("json", "").split(",")
        if not name and binary.name(type_) == "meta/v1.TypeMeta":
            continue
        is_optional = "omitempty" in options and binary.kind(type_) != POINTER and binary.kind(type_) != STRUCT
        described = type_name(binary, type_, messages)
        mark = "?" if is_optional and described[0] not in "[{" else ""
        yield f"{tags['protobuf'].split(',')[1]}:{name}:{described}{mark}"


def main() -> None:
    binary = Binary(Path(sys.argv[1]))
    messages: dict[str, str] = {}
    for struct_ in binary.structs():
        if re.fullmatch(r"k8s\.io/api/\w+/v\d+", binary.package(struct_)):
            embedded = [binary.name(it) for _, it in binary.fields(struct_) if binary.kind(it) == STRUCT]
            if embedded[:2] == ["meta/v1.TypeMeta", "meta/v1.ObjectMeta"]:
                type_name(binary, struct_, messages)
    version = subprocess.run([sys.argv[1], "--version"], capture_output=True, text=True, check=True).stdout.strip()
    print(f"# Generated by generate_schema.py from {version} (Apache-2.0). schema.rs describes the format.")
    for name, fields in sorted(messages.items()):
        print(f"{name} {fields}".rstrip())


if __name__ == "__main__":
    main()
