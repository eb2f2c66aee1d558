/** The recipe for Apptainer in docs/use/CONTAINERS.md, with conda-forge's unprivileged build. Needs micromamba. */
import { afterAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { cleanUp, runOk, TestNode } from "../support/harness.ts";
import { logIn, recipe, USER } from "./login.ts";

afterAll(cleanUp);

/** Where an ordinary user can reach it. */
const PREFIX = "/var/cache/kiseki-apptainer";
const INSTALL_TIMEOUT_MS = 900_000;

test(
  "[CONTAINER-4] a job in Apptainer writes to the mount, and everything is stored when apptainer returns",
  async () => {
    if (!existsSync(`${PREFIX}/bin/apptainer`)) {
      await runOk("micromamba", ["create", "-y", "-p", PREFIX, "-c", "conda-forge", "apptainer"], { timeoutMs: INSTALL_TIMEOUT_MS });
    }
    const node = await TestNode.start();
    // A directory serves as the image.
    const script = `
      PATH=$PATH:${PREFIX}/bin; export APPTAINER_SILENT=true
      mkdir -p image.sif/{bin,data,etc}; cp /bin/busybox image.sif/bin; for name in sh seq; do ln -s busybox image.sif/bin/$name; done
      printf '#!/bin/sh\\nseq 1000000 > /data/numbers' > job.sh; chmod +x job.sh
      ${recipe("apptainer exec", node)} 2> log || cat log
      pgrep -c kiseki || true
      grep -c 'disconnecting' log || true
      kiseki run data --data-addr $NODE --tenant acme -- sh -c 'tail -n 1 data/numbers; stat -c %u data/numbers'`;
    const prepare = `{ cat /etc/group; echo user:x:${USER}:; } > /run/group; mount --bind /run/group /etc/group`;
    expect(await logIn(node, script, { prepare })).toEqual({ status: 0, stderr: "", stdout: `0\n0\n1000000\n${USER}\n` });
  },
  INSTALL_TIMEOUT_MS,
);
