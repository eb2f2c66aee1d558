#!/usr/bin/python3
"""Recovers one file from the data directory of a stopped kiseki node, following docs/internals/FORMATS.md. It shares no code with kiseki."""

import argparse
import base64
import contextlib
import hmac
import json
import os
import sqlite3
import struct
import sys
from collections.abc import Iterator
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap

REGION_BYTES = 64 << 20
BLOCK_BYTES = 64 << 10
TAG_BYTES = 16
INLINE = 0xFFFFFFFF
ROOT_INODE = 1
WRAPPED_BYTES = 48
FIRST_NAMESPACE_EPOCH = 10001


def hkdf(key: bytes, info: bytes, salt: bytes = b"") -> bytes:
    return hmac.digest(hmac.digest(salt, key, "sha256"), info + b"\x01", "sha256")


def u64(number: int) -> bytes:
    return number.to_bytes(8, "big")


def open_database(path: Path) -> sqlite3.Connection:
    if not path.is_file():
        sys.exit(f"{path}: no such file; check the data directory and the namespace's first name")
    return sqlite3.connect(f"{path.resolve().as_uri()}?mode=ro", uri=True)


def unwrap(keks: list[bytes], epoch: int, wrapped: bytes) -> tuple[bytes, bytes]:
    """The epoch's wrapping key and data key. It tries each KEK, because they alternate in a repaired tenant."""
    for kek in reversed(keks):
        wrapping = kek if epoch == 1 else hkdf(kek, b"kiseki/v1/later-epochs")
        with contextlib.suppress(InvalidUnwrap):
            return wrapping, aes_key_unwrap(wrapping, wrapped[:WRAPPED_BYTES])[8:]
    raise InvalidUnwrap


class Namespace:
    def __init__(self, data_dir: Path, credentials: dict[str, str], name: str) -> None:
        keks = [base64.b64decode(credentials["kek"])]
        rows = open_database(data_dir / "node.db").execute("SELECT epoch, wrapped FROM keys WHERE tenant = ?", [credentials["tenant"]])
        self.name = name.encode()
        self.data_keys: dict[int, bytes] = {}
        # The newest epoch comes first, because each KEK wraps the one that it has replaced.
        for epoch, wrapped in sorted(rows, reverse=True):
            wrapping, data_key = unwrap(keks, epoch, wrapped)
            if epoch < FIRST_NAMESPACE_EPOCH:
                self.data_keys[epoch] = data_key
            else:
                secret = hkdf(hkdf(wrapping, b"kiseki/v3/root-secret"), b"kiseki/v3/namespace-secret\0" + self.name)
                secret = hkdf(secret, b"kiseki/v3/read-secret")
                self.data_keys[epoch] = hkdf(secret, b"kiseki/v3/namespace-data" + epoch.to_bytes(4, "big"), wrapped[:32])
            if len(wrapped) >= 2 * WRAPPED_BYTES:
                keks.append(aes_key_unwrap(wrapping, wrapped[WRAPPED_BYTES : 2 * WRAPPED_BYTES])[8:])
        self.tenant_dir = data_dir / "tenants" / credentials["tenant"]
        self.db = open_database(self.tenant_dir / "namespaces" / name / "shard.db")

    def derive(self, label: bytes, epoch: int = 1) -> bytes:
        return hkdf(self.data_keys[epoch], label + b"\0" + self.name)

    def decrypt(self, key: bytes, link: int, value: bytes, file_id: bytes) -> bytes:
        version, epoch = struct.unpack_from(">BI", value)
        info = b"kiseki/v2/record\0" + self.name + b"\0" + key[1:9] + b"\x01"
        cipher = AESGCM(hmac.digest(self.derive(b"kiseki/v2/record", epoch), info, "sha256"))
        associated = value[:5] + bytes([len(self.name)]) + self.name + u64(link) + file_id + key
        if version == 2:
            is_attributes = key[0] == 1 and key[9] == 0
            rest = value[21:] if is_attributes else value[5:]
            return cipher.decrypt(rest[:12], rest[12:], associated)
        plaintext, tag, at = b"", bytes(TAG_BYTES), 5
        while at < len(value):
            end = at + 16 + struct.unpack_from(">I", value, at)[0] + TAG_BYTES
            plaintext += cipher.decrypt(value[at + 4 : at + 16], value[at + 16 : end], associated + tag)
            tag, at = value[end - TAG_BYTES : end], end
        return plaintext

    def record(self, key: bytes, file_id: bytes) -> tuple[int, bytes]:
        row = self.db.execute("SELECT link, value FROM records WHERE key = ?", [key]).fetchone()
        if row is None:
            sys.exit("no such file in this namespace; give its path from the namespace's root, without symbolic links")
        return row[0], self.decrypt(key, row[0], row[1], file_id)

    def resolve(self, path: bytes) -> tuple[int, bytes]:
        inode, file_id = ROOT_INODE, self.derive(b"kiseki/v2/root-file-id")[:16]
        for name in filter(None, path.split(b"/")):
            name_hash = hmac.digest(self.derive(b"kiseki/v1/name"), u64(inode) + name, "sha256")[:16]
            inode, entry = self.record(b"\x02" + u64(inode) + name_hash, file_id)
            file_id = entry[2:18]
        return inode, file_id

    def chunk(self, chunk_id: bytes, epoch: int) -> bytes:
        name = chunk_id.hex()
        stored = (self.tenant_dir / "chunks" / name[:2] / name).read_bytes()
        header, blocks, step = stored[:32], stored[32:-8], BLOCK_BYTES + TAG_BYTES
        cipher = AESGCM(hkdf(self.data_keys[epoch], b"kiseki/v1/chunk\0" + header, chunk_id))
        content = b"".join(cipher.decrypt((at // step).to_bytes(12, "big"), blocks[at : at + step], header) for at in range(0, len(blocks), step))
        if len(content) != struct.unpack_from(">I", header, 12)[0]:
            sys.exit(f"chunk {name} is truncated; take it from a backup")
        return content

    def extents(self, region: bytes) -> Iterator[tuple[int, bytes]]:
        """The region's extents, then those of its patches."""
        while region:
            _, chunk_count, extent_count, inline_bytes = struct.unpack_from("<4I", region)
            extents_at = 24 + 40 * chunk_count
            inline_at = extents_at + 16 * extent_count
            for start, length, index, offset in struct.iter_unpack("<4I", region[extents_at:inline_at]):
                source = region[inline_at:] if index == INLINE else self.chunk(*struct.unpack_from("<32sI", region, 24 + 40 * index))
                yield start, source[offset : offset + length]
            region = region[inline_at + inline_bytes :]

    def recover(self, path: bytes, output: Path) -> None:
        inode, file_id = self.resolve(path)
        prefix = b"\x01" + u64(inode)
        _, attributes = self.record(prefix + b"\x00", file_id)
        if struct.unpack_from("<I", attributes, 4)[0] >> 12 != 0o10:
            sys.exit("not a regular file; give the path of one")
        regions = "SELECT key, link, value FROM records WHERE key >= ? AND key < ?"
        with open(output, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            for key, link, value in self.db.execute(regions, [prefix + b"\x02", prefix + b"\x03"]):
                for start, content in self.extents(self.decrypt(key, link, value, file_id)):
                    file.seek(int.from_bytes(key[10:], "big") * REGION_BYTES + start)
                    file.write(content)
            file.truncate(struct.unpack_from("<Q", attributes, 24)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ["data_dir", "credentials", "namespace", "path", "output"]:
        parser.add_argument(name)
    args = parser.parse_args()
    try:
        credentials = json.loads(Path(args.credentials).read_bytes())
        if "grant" in credentials:
            sys.exit(f"{args.credentials}: this is a grant; use the tenant's master credentials")
        if "kek" not in credentials:
            sys.exit(f"{args.credentials}: protected by a passphrase; decrypt sealedKek as docs/internals/FORMATS.md describes")
        Namespace(Path(args.data_dir), credentials, args.namespace).recover(os.fsencode(args.path), Path(args.output))
    except (InvalidTag, InvalidUnwrap):
        sys.exit("decryption failed: the credentials are another tenant's, their key was replaced, or the data is corrupt")
    except (OSError, ValueError, sqlite3.Error) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
