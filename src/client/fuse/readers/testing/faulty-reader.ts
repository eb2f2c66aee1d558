/** A reader thread whose files misbehave: it exits in a read of inode 4, hangs in one of inode 5 until it is notified, and fails for 6. */
import type { ReaderLink } from "../reader-link.ts";
import { ReaderLoop } from "../reader-loop.ts";

declare const self: Worker;

self.onmessage = ({ data: [link, disk] }: MessageEvent<[ReaderLink, Int32Array]>): void => {
  self.onmessage = null;
  using loop = new ReaderLoop(link, {
    blocks: 1,
    lookup: () => null,
    read(ino) {
      if (ino === 4) process.exit(1);
      if (ino === 5) Atomics.wait(disk, 0, Atomics.add(disk, 0, 1) + 1);
      if (ino === 6) throw new Error("corrupt");
      return { pieces: [Uint8Array.of(ino)] };
    },
  });
  loop.run();
};
