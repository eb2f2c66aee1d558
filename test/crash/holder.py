"""A holder, written from docs/internals/HOLDERS.md alone. Usage: holder.py SOCKET. It prints one line for each line of input.

receive   waits for a mount's message, and prints it
resume    runs kiseki mount --resume; prints its message and exit status when it ends
state     prints the first word of the memory, and whether the memory contains a private key
"""

import mmap
import os
import socket
import subprocess
import sys

MESSAGE_BYTES = 32_768


def main(path: str) -> None:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    listener.bind(path)
    print("ready", flush=True)
    fds: list[int] = []
    for line in sys.stdin:
        command, *words = line.split()
        if command == "receive":
            text, fds, _, _ = socket.recv_fds(listener, MESSAGE_BYTES, 3)
            print(text.decode(), flush=True)
        elif command == "resume":
            high = [os.dup2(fd, 100 + i) for i, fd in enumerate(fds)]
            script = f'exec /proc/self/fd/5 mount --resume "$1" 3<&{high[0]} 4<&{high[1]} 5<&{high[2]}'
            ended = subprocess.run(
                ["bash", "-c", script, "bash", words[0]], pass_fds=high, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
            )
            print(ended.returncode, ended.stderr.strip(), flush=True)
        else:
            with mmap.mmap(fds[1], 0) as memory:
                print(int.from_bytes(memory[:4], "little"), memory.find(b"PRIVATE KEY") >= 0, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
