/** The recipes for Apptainer in docs/use/CONTAINERS.md, with conda-forge's unprivileged build. Needs micromamba. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { cleanUp, runOk, TestNode } from "../support/harness.ts";
import { logIn, recipe, USER } from "./login.ts";

afterAll(cleanUp);

/** Where an ordinary user can reach it. */
const PREFIX = "/var/cache/kiseki-apptainer";
const INSTALL_TIMEOUT_MS = 900_000;

const RECIPES = ["kiseki run ~/data", "apptainer exec"];

beforeAll(async () => {
  if (existsSync(`${PREFIX}/bin/apptainer`)) return;
  await runOk("micromamba", ["create", "-y", "-p", PREFIX, "-c", "conda-forge", "apptainer"], { timeoutMs: INSTALL_TIMEOUT_MS });
}, INSTALL_TIMEOUT_MS);

/** Runs a script that has `job` as job.sh. A directory serves as the image. */
function withImage(node: TestNode, job: string, script: string): ReturnType<typeof logIn> {
  const image = `
    PATH=$PATH:${PREFIX}/bin; export APPTAINER_SILENT=true
    mkdir -p image.sif/{bin,data,etc}; cp /bin/busybox image.sif/bin; for name in sh seq sleep; do ln -s busybox image.sif/bin/$name; done
    printf '#!/bin/sh\\n%s' '${job}' > job.sh; chmod +x job.sh`;
  const prepare = `{ cat /etc/group; echo user:x:${USER}:; } > /run/group; mount --bind /run/group /etc/group`;
  return logIn(node, `${image}\n${script}`, { prepare });
}

test.each(RECIPES)("[CONTAINER-4] a job in Apptainer writes to the mount, and everything is stored when %s returns", async (start) => {
  await using node = await TestNode.start();
  const script = `
    ${recipe(start, node)} 2> log || cat log
    pgrep -c kiseki || true
    grep -c 'disconnecting' log || true
    kiseki run data --data-addr $NODE --tenant acme -- sh -c 'tail -n 1 data/numbers; stat -c %u data/numbers'`;
  const result = await withImage(node, "seq 1000000 > /data/numbers", script);
  expect(result).toEqual({ status: 0, stderr: "", stdout: `0\n0\n1000000\n${USER}\n` });
});

/** It is silent for longer than a stopped mount would wait. */
const HANDLER = String.raw`trap "trap \"\" TERM; sleep 15; echo weights > /data/checkpoint; exit" TERM; : > /data/begun; echo running; sleep 200 & wait`;

test.each([
  ...RECIPES.map((start) => [start, "the job", HANDLER]),
  // --fusemount implies a pid namespace, which would end with the script.
  [RECIPES[0], "the child of a script that dies", `(${HANDLER}); :`],
])("[CONTAINER-4] with %s, %s stores a checkpoint after SIGTERM to all processes", async (start, _who, job) => {
  await using node = await TestNode.start();
  const script = `
      tree() { echo $1; for child in $(pgrep -P $1); do tree $child; done; }
      ${recipe(start, node)} > log 2>&1 &
      until grep -qsx running log; do sleep 0.1; done
      kill $(tree $!) 2> /dev/null || true; wait
      kiseki cat kiseki://default/checkpoint --data-addr $NODE --tenant acme || cat log`;
  expect(await withImage(node, job, script)).toMatchObject({ status: 0, stdout: "weights\n" });
});
