"""Prints all that a credentials file decrypts in a data directory. It tries every key that it can derive on every record and chunk."""

import base64
import contextlib
import json
import runpy
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap

RECOVER = runpy.run_path(str(Path(__file__).parents[2] / "contrib/recover/recover-file.py"))
hkdf, open_database = RECOVER["hkdf"], RECOVER["open_database"]


def data_keys(kek: bytes, rows: list[tuple[int, bytes]]) -> Iterator[bytes]:
    later = hkdf(kek, b"kiseki/v1/later-epochs")
    secret = hkdf(hkdf(hkdf(later, b"kiseki/v3/root-secret"), b"kiseki/v3/namespace-secret\0default"), b"kiseki/v3/read-secret")
    for epoch, wrapped in rows:
        yield hkdf(secret, b"kiseki/v3/namespace-data" + epoch.to_bytes(4, "big"), wrapped[:32])
        for wrapping in (kek, later):
            with contextlib.suppress(InvalidUnwrap):
                yield aes_key_unwrap(wrapping, wrapped[:48])[8:]
            with contextlib.suppress(InvalidUnwrap):
                yield from data_keys(aes_key_unwrap(wrapping, wrapped[48:96])[8:], rows)


def main(data_dir: Path, credentials: dict[str, str]) -> None:
    # The constructor would stop at the first key that it cannot unwrap.
    namespace = object.__new__(RECOVER["Namespace"])
    namespace.name, namespace.tenant_dir = b"default", data_dir / "tenants" / credentials["tenant"]
    records = open_database(namespace.tenant_dir / "namespaces/default/shard.db").execute("SELECT key, link, value FROM records").fetchall()
    file_ids = {key[1:9]: value[5:21] for key, _, value in records if key[0] == 1 and key[9] == 0}
    rows = open_database(data_dir / "node.db").execute("SELECT epoch, wrapped FROM keys").fetchall()
    for data_key in data_keys(base64.b64decode(credentials["kek"]), rows):
        namespace.data_keys = defaultdict(lambda key=data_key: key)
        for key, link, value in records:
            with contextlib.suppress(InvalidTag):
                sys.stdout.buffer.write(namespace.decrypt(key, link, value, file_ids.get(key[1:9], b"")))
        for chunk in namespace.tenant_dir.glob("chunks/??/*"):
            with contextlib.suppress(InvalidTag):
                sys.stdout.buffer.write(namespace.chunk(bytes.fromhex(chunk.name), 0))


main(Path(sys.argv[1]), json.loads(Path(sys.argv[2]).read_bytes()))
