// @needs pgrep
import { expect, test } from "bun:test";
import { until } from "#test/support/deadline.ts";
import { runCredentialsCommand } from "./credentials-command.ts";

test("[CRED-11] a command that hangs is ended with its children", async () => {
  const marker = `sleep 600.${process.pid}`;
  const running = runCredentialsCommand(`${marker} & ${marker}`, { timeoutMs: 200, isAttended: false });
  await expect(running).rejects.toThrow("did not finish within");
  await until(() => !Bun.spawnSync(["pgrep", "--full", marker]).success);
});
