/** A user of one namespace. Each change is synced, and repeated on a model that also knows when each file last changed. */
import { randomBytes } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { KIB } from "#common/protocol/limits.ts";
import { runOk, type TestMount, tempDirectory } from "../../support/harness.ts";

/** Each write of this size is synced, and so becomes a chunk. Small chunks give many steps for little work. */
export const PIECE_BYTES = 512 * KIB;

export class User {
  readonly namespace: string;
  mount: TestMount;
  /** All bytes that were written, less those that were punched out. */
  storedBytes = 0;
  /** `changedAtMs` is Infinity during a change, and after one that has failed. */
  readonly #files = new Map<string, { content: Buffer; changedAtMs: number }>();
  readonly #sources = tempDirectory("sources-");

  constructor(namespace: string) {
    this.namespace = namespace;
  }

  async write(name: string, bytes: Buffer, at = 0): Promise<void> {
    const source = join(this.#sources, randomBytes(8).toHex());
    writeFileSync(source, bytes);
    const before = this.#files.get(name)?.content ?? Buffer.alloc(0);
    const content = Buffer.concat([before], Math.max(before.length, at + bytes.length));
    content.set(bytes, at);
    this.storedBytes += bytes.length;
    await this.#change(
      name,
      content,
      `dd if=${source} of="$0" bs=${PIECE_BYTES} seek=${at} oflag=sync,seek_bytes conv=notrunc status=none`,
    );
  }

  /** Punches out the first `bytes` of each of the file's chunks. */
  async punch(name: string, bytes: number): Promise<void> {
    const content = Buffer.from(this.#files.get(name).content);
    const calls: string[] = [];
    for (let at = 0; at < content.length; at += PIECE_BYTES) {
      content.fill(0, at, at + bytes);
      calls.push(`fallocate --punch-hole --offset ${at} --length ${bytes} "$0"`);
      this.storedBytes -= bytes;
    }
    await this.#change(name, content, calls.join(";"));
  }

  /** The files that a copy of the namespace lacks or has wrong, of those that have not changed since `sinceMs`. */
  lostIn(directory: string, sinceMs: number): string[] {
    const isLost = (path: string, content: Buffer): boolean => !existsSync(path) || !readFileSync(path).equals(content);
    return [...this.#files]
      .filter(([name, { content, changedAtMs }]) => changedAtMs < sinceMs && isLost(join(directory, name), content))
      .map(([name]) => `${this.namespace}/${name}`);
  }

  async #change(name: string, content: Buffer, script: string): Promise<void> {
    this.#files.set(name, { content, changedAtMs: Number.POSITIVE_INFINITY });
    await runOk("sh", ["-ec", script, join(this.mount.path, name)]);
    this.#files.set(name, { content, changedAtMs: Date.now() });
  }
}
