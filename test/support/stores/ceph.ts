// @needs ceph-mon
/** A real object store for tests: scripts/test-ceph, in a directory and on ports of its own, ended with the test file. */
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { freePorts } from "../free-port.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";
import { declareFault } from "../warnings/warnings.ts";

const SCRIPT = join(import.meta.dir, "../../../scripts/test-ceph");

export type CephPart = "mon" | "osd" | "rgw" | "mds";

export class TestCeph {
  readonly directory: string;
  /** As the script prints them. */
  readonly settings: Readonly<Record<"CEPH_CONF" | "CEPH_POOL" | "S3_ENDPOINT" | "S3_BUCKET", string>>;
  /** The environment variables that an S3 client needs. */
  readonly s3Environment: { AWS_ACCESS_KEY_ID: string; AWS_SECRET_ACCESS_KEY: string };

  private constructor(directory: string, printed: Readonly<Record<string, string>>) {
    const of = (name: string): string => {
      const value = printed[name];
      if (value === undefined) throw new Error(`scripts/test-ceph printed no ${name}`);
      return value;
    };
    this.directory = directory;
    this.settings = {
      CEPH_CONF: of("CEPH_CONF"),
      CEPH_POOL: of("CEPH_POOL"),
      S3_ENDPOINT: of("S3_ENDPOINT"),
      S3_BUCKET: of("S3_BUCKET"),
    };
    this.s3Environment = { AWS_ACCESS_KEY_ID: of("AWS_ACCESS_KEY_ID"), AWS_SECRET_ACCESS_KEY: of("AWS_SECRET_ACCESS_KEY") };
  }

  static async start(parts: readonly CephPart[] = ["mon", "osd", "rgw"]): Promise<TestCeph> {
    const directory = tempDirectory("ceph-");
    const ports = (await freePorts(3)).join(" ");
    onCleanUp({
      end: async () => void (await command(["kill", directory])),
      endNow: () => Bun.spawnSync([SCRIPT, "kill", directory]),
    });
    const printed = await command(["start", directory, ...parts], { TEST_CEPH_PORTS: ports });
    return new TestCeph(
      directory,
      Object.fromEntries(
        printed
          .trim()
          .split(" ")
          .map((word) => word.split(/=(.*)/s).slice(0, 2)),
      ),
    );
  }

  /** Starts those of `parts` that are not running. */
  async resume(...parts: CephPart[]): Promise<void> {
    await command(["start", this.directory, ...parts]);
  }

  isRunning(part: CephPart): boolean {
    const file = join(this.directory, `${part}.pid`);
    return existsSync(file) && existsSync(`/proc/${readFileSync(file, "utf8").trim()}`);
  }

  async kill(...parts: CephPart[]): Promise<void> {
    declareFault();
    await command(["kill", this.directory, ...parts]);
  }
}

async function command(args: readonly string[], env: Readonly<Record<string, string>> = {}): Promise<string> {
  const child = Bun.spawn([SCRIPT, ...args], { stdout: "pipe", stderr: "pipe", env: { ...process.env, ...env } });
  const [out, err] = await Promise.all([new Response(child.stdout).text(), new Response(child.stderr).text()]);
  if ((await child.exited) !== 0) throw new Error(`scripts/test-ceph ${args[0]} failed: ${err.trim()}`);
  return out;
}
