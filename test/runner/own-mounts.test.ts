/** The mount namespace that scripts/test gives the runner. */
import { afterAll, expect, test } from "bun:test";
import { cleanUp, FORGET_MOUNTS, runOk, tempDirectory } from "../support/harness.ts";
import { REPO } from "./repo.ts";

afterAll(cleanUp);

const asRunner = (command: string): string => `. scripts/setup.sh; exec_with_own_mounts ${command}`;

test("the leak check sees the runner's mounts, and a machine with shared mounts does not", async () => {
  const env = {
    TOP: tempDirectory("own-mounts-"),
    LEAK: `import { mountsBelow } from "./test/runner/leftovers.ts";
      await Bun.$\`mkdir $TOP/m && mount -t tmpfs none $TOP/m\`; console.log(mountsBelow(process.env.TOP).join())`,
  };
  const machine = `${FORGET_MOUNTS}; mount --make-rshared /; (${asRunner('"$BUN" -e "$LEAK"')}); mountpoint -q "$TOP/m" || echo unseen`;
  expect(await runOk("unshare", ["--mount", "bash", "-ec", machine], { cwd: REPO, env })).toBe(`${env.TOP}/m\nunseen\n`);
});

test("without the privilege for a namespace, the runner still starts", async () => {
  expect(await runOk("setpriv", ["--bounding-set=-sys_admin", "bash", "-c", asRunner("echo started")], { cwd: REPO })).toBe("started\n");
});
