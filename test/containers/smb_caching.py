"""Prints what smbd on the loopback lets a guest cache: smb_caching.py SHARE FILE. It opens FILE-batch, FILE-level2 and FILE-lease.

smbclient never asks to cache. The layouts are those of [MS-SMB2], section 2.2.
"""

import os
import socket
import struct
import sys

NEGOTIATE, SESSION_SETUP, TREE_CONNECT, CREATE = 0, 1, 3, 5
HEADER = struct.Struct("<4sHHIHHIIQIIQ16x")
MORE_PROCESSING_REQUIRED = 0xC0000016
BATCH_OPLOCK, LEVEL_2_OPLOCK, LEASE = 0x09, 0x01, 0xFF
READ_HANDLE_WRITE = 7
# Unicode and NTLM.
NTLM_FLAGS = struct.pack("<I", 0x201)


class Guest:
    def __init__(self, share: str) -> None:
        self.stream = socket.create_connection(("127.0.0.1", 445)).makefile("rwb")
        self.message = self.tree = self.session = 0
        # SMB 2.1 is the first dialect with leases.
        self.call(NEGOTIATE, struct.pack("<HHH2xI16s8xH", 36, 1, 1, 0, os.urandom(16), 0x210))
        # An anonymous login: every field of both NTLM messages is empty.
        for token in (b"\1\0\0\0" + NTLM_FLAGS + bytes(16), b"\3\0\0\0" + bytes(48) + NTLM_FLAGS):
            self.call(SESSION_SETUP, struct.pack("<HxB8xHH8x", 25, 1, HEADER.size + 24, 8 + len(token)) + b"NTLMSSP\0" + token)
        path = f"\\\\127.0.0.1\\{share}".encode("utf-16-le")
        self.call(TREE_CONNECT, struct.pack("<H2xHH", 9, HEADER.size + 8, len(path)) + path)

    def call(self, command: int, body: bytes) -> bytes:
        request = HEADER.pack(b"\xfeSMB", HEADER.size, 1, 0, command, 1, 0, 0, self.message, 0, self.tree, self.session) + body
        self.message += 1
        self.stream.write(len(request).to_bytes(4, "big") + request)
        self.stream.flush()
        response = self.stream.read(int.from_bytes(self.stream.read(4), "big"))
        _, _, _, status, *_, self.tree, self.session = HEADER.unpack_from(response)
        assert status in (0, MORE_PROCESSING_REQUIRED), f"command {command}: status {status:#x}"
        return response[HEADER.size :]

    def may_cache(self, file: str, level: int) -> bool:
        """Opens the file for reading, asks for an oplock or a lease, and returns whether it is granted."""
        name = file.encode("utf-16-le")
        padded = name + bytes(-len(name) % 8)
        lease = struct.pack("<4xHH2xHI4s4x16sI12x", 16, 4, 24, 32, b"RqLs", os.urandom(16), READ_HANDLE_WRITE) if level == LEASE else b""
        at = HEADER.size + 56
        fixed = struct.pack("<HxBI16xI4xII4xHHII", 57, level, 2, 1, 7, 1, at, len(name), at + len(padded) if lease else 0, len(lease))
        response = self.call(CREATE, fixed + padded + lease)
        # The lease is the only context of the response, and its state is 16 bytes from the end.
        return response[-16] != 0 if response[2] == LEASE else response[2] != 0


if __name__ == "__main__":
    share, file = sys.argv[1:]
    kinds = {"batch": BATCH_OPLOCK, "level2": LEVEL_2_OPLOCK, "lease": LEASE}
    print(f"{share}:", *[kind for kind, level in kinds.items() if Guest(share).may_cache(f"{file}-{kind}", level)])
