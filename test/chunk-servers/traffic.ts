/** File content through real mounts, for the tests of chunk servers. */
import { expect } from "bun:test";
import { randomBytes } from "node:crypto";
import { open, readFile } from "node:fs/promises";
import { MIB } from "#common/protocol/limits.ts";
import { TestMount, type TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";

export type Site = Pick<TestNode, "addr" | "credentials">;

export const TWO_SERVERS = ["--chunk-servers", "2"];
/** Every read of a new mount, or of a part that it has not read, goes to the servers. */
export const NO_DISK_CACHE = { args: ["-o", "cache_l2_max=0"] };

async function writeSynced(path: string, content: Uint8Array): Promise<void> {
  await using file = await open(path, "w");
  await file.writeFile(content);
  await file.sync();
}

/** Writes a file through a mount of its own. */
export async function store(site: Site, name: string, content: Uint8Array): Promise<void> {
  await using mount = await TestMount.mount(site, NO_DISK_CACHE);
  await writeSynced(`${mount.path}/${name}`, content);
}

/** Reads it through a new mount. */
export async function expectFile(site: Site, name: string, content: Uint8Array, binary?: string): Promise<void> {
  await using mount = await TestMount.mount(site, { ...NO_DISK_CACHE, ...(binary === undefined ? {} : { binary }) });
  expect((await readFile(`${mount.path}/${name}`)).equals(content)).toBe(true);
}

/** Calls `fault` while one application reads `name` and another writes a new file. Neither may get an error or a wrong byte. */
export async function underLoad(site: Site, name: string, content: Buffer, fault: () => unknown): Promise<void> {
  const written = randomBytes(content.length);
  {
    await using mount = await TestMount.mount(site, NO_DISK_CACHE);
    await using source = await open(`${mount.path}/${name}`);
    await using target = await open(`${mount.path}/${name}.new`, "w");
    const faultAt = Math.floor(content.length / MIB / 8) * MIB;
    for (let at = 0; at < content.length; at += MIB) {
      const step = Promise.all([source.read(Buffer.alloc(MIB), 0, MIB, at), target.write(written, at, MIB, at)]);
      if (at === faultAt) await fault();
      const [{ buffer }] = await step;
      expect(buffer.equals(content.subarray(at, at + MIB))).toBe(true);
    }
    await target.sync();
  }
  await expectFile(site, `${name}.new`, written);
}

/** A sample of the node's metrics; NaN if it is missing. */
export async function metric(port: number, sample: string): Promise<number> {
  return sampleOf(await scrape(port), `kiseki_node_${sample}`) ?? Number.NaN;
}
