/** A network namespace whose loopback ports lead to the same ports outside, after a delay. It needs no netem, which some kernels lack. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { until } from "#test/support/deadline.ts";
import { runOk, tempDirectory } from "#test/support/harness.ts";
import { startDaemon } from "./daemon.ts";

/** The delay in each direction. With the relay's own wake-ups, a round trip takes about 1 ms. */
const DELAY_US = 450;

/** cleanUp() ends it. Returns the words that run a command behind the link. */
export async function behindSlowLink(ports: readonly number[]): Promise<string[]> {
  const home = tempDirectory("link-");
  const [program, namespace] = [join(home, "slow-link"), join(home, "namespace")];
  await runOk("gcc", ["-O2", "-pthread", "-o", program, join(import.meta.dir, "slow-link.c")]);
  const relay = startDaemon([program, namespace, ...[DELAY_US, ...ports].map(String)]);
  await until(() => relay.isRunning() && existsSync(namespace), "the slow link to listen");
  return ["nsenter", `--net=${namespace}`];
}
