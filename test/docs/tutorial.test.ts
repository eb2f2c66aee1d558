/** Types the tutorial into one shell, in an empty directory and a network namespace of its own, and compares each command's output. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { cleanUp, FORGET_MOUNTS, KISEKI, run, tempDirectory } from "../support/harness.ts";
import { withoutProgress } from "../support/progress.ts";
import { stepsOf } from "./console-blocks.ts";

afterAll(cleanUp);

const TIMEOUT_MS = 120_000;
const SEPARATOR = "@@ next command\n";

test(
  "each command of the tutorial prints what the page shows, also with umask 002 and with port 9100 taken",
  async () => {
    const steps = stepsOf(readFileSync(join(import.meta.dir, "../../docs/start/TUTORIAL.md"), "utf8"));
    expect(steps.length).toBeGreaterThan(10);
    const script = [FORGET_MOUNTS, "ip link set lo up", "mount -t tmpfs tmpfs /run", "exec 2>&1", "umask 002", "chmod g+w ."];
    script.push("(python3 -m http.server 9100 --bind 127.0.0.1 &> /dev/null &)");
    script.push("until (: < /dev/tcp/127.0.0.1/9100) 2> /dev/null; do sleep 0.1; done");
    script.push(...steps.map(({ command }) => `${command}\nprintf '${SEPARATOR}'`));
    const namespaces = ["--net", "--pid", "--kill-child", "--mount-proc"];
    const { status, stdout } = await run("unshare", [...namespaces, "bash", "-c", script.join("\n")], {
      cwd: tempDirectory("tutorial-"),
      env: { PATH: `${dirname(KISEKI)}:${process.env.PATH}`, LC_ALL: "C" },
      timeoutMs: TIMEOUT_MS,
    });
    const printed = withoutProgress(stdout).split(SEPARATOR);
    for (const [i, { command, output }] of steps.entries()) {
      const pattern = output.split("...").map(RegExp.escape).join(".+");
      expect(printed[i], command).toMatch(new RegExp(`^${pattern}$`));
    }
    expect(status).toBe(0);
  },
  TIMEOUT_MS,
);
