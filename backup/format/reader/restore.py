#!/usr/bin/env python3
"""Restores a backup from a directory without Holdfast. It follows docs/internals/formats/backup.md.

    pip install -r requirements.txt
    restore.py STORE KEY_FILE BACKUP OUTPUT

Needs Python 3.15. Prints the root hash. For a store in S3, copy its objects to a directory first.
"""

import json
import re
import struct
import sys
from compression import zstd
from pathlib import Path

from blake3 import blake3
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

SLOT_BYTES = 65536
MARK = b"holdfast mark 1\n"


def require(condition, problem):
    if not condition:
        sys.exit(f"restore.py: {problem}")


def derive(secret, salt, info):
    return HKDF(SHA256(), 32, salt, info).derive(secret)


def unseal(key, offset, associated, sealed):
    return AESGCM(key).decrypt(offset.to_bytes(12, "little"), sealed, associated)


def read_object(path, kind):
    content = path.read_bytes()
    require(content[:8] == kind + struct.pack("<I", 1), f"{path} is not an object {kind.decode()} of version 1")
    return content


def parse_table(data):
    """Returns (number, pack, offset, length, hash) for each entry."""
    (pack_count,) = struct.unpack_from("<I", data)
    ids = [data[4 + 32 * i : 36 + 32 * i] for i in range(pack_count)]
    packs = [f"{pack[:12].hex()}-{pack[12:16].hex()}-{pack[16:].hex()}" for pack in ids]
    (count,) = struct.unpack_from("<I", data, 4 + 32 * pack_count)
    entries = data[8 + 32 * pack_count :][: 32 * count]
    return [(number, packs[pack], *rest) for number, pack, *rest in struct.iter_unpack("<IIII16s", entries)]


class Store:
    def __init__(self, root, key_text):
        self.root = root
        self.id = read_object(root / "format", b"HFBS")[8:]
        key = re.search(r"HOLDFAST-KEY-([0-9a-f]{64})", key_text)
        require(key, "the key file contains no key")
        secret = bytes.fromhex(key[1])
        path = root / "keys" / derive(secret, None, b"name")[:8].hex()
        require(path.exists(), "the key does not open this store")
        wrapped = read_object(path, b"HFBK")
        self.master = unseal(derive(secret, wrapped[24:40], b"wrap"), 40, self.id, wrapped[40:])
        self.slot_key, self.table_key = self.key(b"slot hash"), self.key(b"table hash")

    def key(self, info):
        return derive(self.master, self.id, info)

    def table_hash(self, table):
        data = b"".join(struct.pack("<I", number) + digest for number, *_, digest in table)
        return blake3(data, key=self.table_key).digest(16)

    def manifest(self, backup):
        """Returns the line, the summary and the table of pages."""
        paths = [path for path in self.root.glob("l/*/b/*") if path.name == backup]
        require(paths, f"the store has no backup {backup}")
        line = paths[0].parent.parent.name
        is_gone = (self.root / "l" / line / "x" / backup).exists() or paths[0].read_bytes() == MARK
        require(not is_gone, f"backup {backup} was cancelled or deleted")
        content = read_object(paths[0], b"HFBM")
        key = self.key(f"l/{line}/b/{backup}".encode() + content[8:24])
        map_at = 28 + struct.unpack_from("<I", content, 24)[0]
        summary = json.loads(unseal(key, 28, b"summary", content[28:map_at]))
        return line, summary, parse_table(unseal(key, map_at, b"map", content[map_at:]))

    def item(self, line, entry):
        number, pack, offset, length, _ = entry
        name = f"l/{line}/p/{pack}"
        with open(self.root / name, "rb") as file:
            file.seek(offset)
            item = unseal(self.key(name.encode()), offset, struct.pack("<I", number), file.read(length))
        require(item[0] in (0, 1), f"{name} has an item with the unknown encoding {item[0]}")
        return zstd.decompress(item[1:]) if item[0] else item[1:]


def restore(store, backup, output):
    line, summary, pages = store.manifest(backup)
    with open(output, "xb") as image:
        for page in pages:
            slots = parse_table(store.item(line, page))
            require(store.table_hash(slots) == page[4], f"page {page[0]} has the wrong hash")
            for slot in slots:
                data = store.item(line, slot)
                require(blake3(data, key=store.slot_key).digest(16) == slot[4], f"slot {slot[0]} has the wrong hash")
                image.seek(slot[0] * SLOT_BYTES)
                image.write(data)
        image.truncate(summary["size_bytes"])
    return store.table_hash(pages)


if __name__ == "__main__":
    require(len(sys.argv) == 5, "usage: restore.py STORE KEY_FILE BACKUP OUTPUT")
    root, key_file, backup_id, output_path = sys.argv[1:]
    print(restore(Store(Path(root), Path(key_file).read_text()), backup_id, output_path).hex())
