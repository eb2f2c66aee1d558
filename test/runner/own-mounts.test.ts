/** The mount namespace that scripts/test gives the runner. */
import { afterAll, expect, test } from "bun:test";
import { cleanUp, FORGET_MOUNTS, runOk, tempDirectory } from "../support/harness.ts";
import { REPO } from "./repo.ts";

afterAll(cleanUp);

const asRunner = (command: string): string => `. scripts/setup.sh; exec_with_own_mounts ${command}`;

test("a machine with shared mounts does not see the runner's mounts", async () => {
  const env = {
    TOP: tempDirectory("own-mounts-"),
    MOUNT: 'mkdir "$TOP/m" && mount -t tmpfs none "$TOP/m" && findmnt -no TARGET "$TOP/m"',
  };
  const machine = `${FORGET_MOUNTS}; mount --make-rshared /; (${asRunner('sh -c "$MOUNT"')}); mountpoint -q "$TOP/m" || echo unseen`;
  expect(await runOk("unshare", ["--mount", "bash", "-ec", machine], { cwd: REPO, env })).toBe(`${env.TOP}/m\nunseen\n`);
});

test("without the privilege for a namespace, the runner still starts", async () => {
  expect(await runOk("setpriv", ["--bounding-set=-sys_admin", "bash", "-c", asRunner("echo started")], { cwd: REPO })).toBe("started\n");
});
