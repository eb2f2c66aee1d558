/** The fabric conformance suites, and mounts, on the oldest supported libfabric and on a 2.x. The default run covers Debian 12's 1.17. Needs micromamba. */
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { cachedDirectory } from "../../scripts/debian/cache.ts";
import { debianRoot } from "../../scripts/debian/packages.ts";
import { expectTransfersOver } from "../support/fabric/over-fabric.ts";
import { cleanUp, run, runOk, TestMount, TestNode } from "../support/harness.ts";

const TIMEOUT_MS = 900_000;
setDefaultTimeout(TIMEOUT_MS);
afterAll(cleanUp);

const REPOSITORY = join(import.meta.dir, "../..");
const CONDA_PACKAGE = "libfabric1=2.6";

/** Its dependencies have the same sonames in Debian 12. */
async function debian11(): Promise<string> {
  const root = await debianRoot({
    suite: "bullseye",
    architecture: process.arch === "arm64" ? "arm64" : "amd64",
    packages: ["libfabric1"],
  });
  return join(root, "usr/lib", (await runOk("gcc", ["-print-multiarch"])).trim());
}

async function condaForge(): Promise<string> {
  const directory = await cachedDirectory("conda-libfabric", CONDA_PACKAGE, async (into) => {
    await runOk("micromamba", ["create", "-y", "-p", join(into, "env"), "-c", "conda-forge", CONDA_PACKAGE], { timeoutMs: TIMEOUT_MS });
  });
  return join(directory, "env/lib");
}

const LIBRARIES = [
  { version: "1.11", fetch: debian11, providers: "tcp;ofi_rxm", fabrics: ["tcp;ofi_rxm"] },
  { version: "2.6", fetch: condaForge, providers: "tcp,tcp;ofi_rxm", fabrics: ["net", "tcp;ofi_rxm"] },
];

async function mountOver(word: string, fabric: string, nodeEnv: Record<string, string>, mountEnv: Record<string, string>): Promise<void> {
  await using node = await TestNode.start({ args: ["--transports", word], env: nodeEnv });
  await using mount = await TestMount.mount(node, { args: ["--transport", word, "--cache-mode", "bypass"], env: mountEnv });
  await expectTransfersOver(fabric, mount);
}

describe.each(LIBRARIES)("libfabric $version", ({ version, fetch, providers, fabrics }) => {
  // The tests of failovers need a second fabric, and 1.11 has only one.
  const env = { LD_LIBRARY_PATH: "", KISEKI_TEST_LIBFABRIC_PROVIDERS: providers, KISEKI_TEST_FABRICS: `${fabrics},tcp-direct` };
  const bun = (...args: string[]) => run(process.execPath, args, { cwd: REPOSITORY, env, timeoutMs: TIMEOUT_MS });
  beforeAll(async () => {
    env.LD_LIBRARY_PATH = await fetch();
    const loaded = await bun("--print", 'new (await import("./ffi/libfabric/libfabric.ts")).Libfabric().version');
    expect(loaded.stdout).toBe(`${version}\n`);
  });

  test.each(["./ffi/libfabric/rdm-endpoint.test.ts", "./src/client/transfer/rdma-path.test.ts"])("%s passes", async (suite) => {
    const { status, stderr } = await bun("test", "--timeout", "120000", suite);
    expect(status, stderr).toBe(0);
  });

  test.each(["libfabric:net", "libfabric:tcp"])("%s carries a mount's content", async (word) => {
    await mountOver(word, fabrics[0] as string, env, env);
  });
});

test("1.17's net and 2.6's tcp interoperate in both directions", async () => {
  const newer = { LD_LIBRARY_PATH: await condaForge() };
  await mountOver("libfabric:net", "net", newer, {});
  await mountOver("libfabric:net", "net", {}, newer);
});
