/** Runs the commands for rclone, ls and cat in docs/use/DATASETS.md, as they are written, against a real S3 server. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { mountpoint } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";

setDefaultTimeout(S3_START_MS + 120_000);
afterAll(cleanUp);

/** rclone writes a file above its cutoff in several streams at once, out of order. */
const LARGE = "20M";
const CUTOFF = "8M";

test("rclone imports a bucket through a mount, skips it the next time, and exports a snapshot", async () => {
  const [s3, node] = await Promise.all([TestS3.start(), TestNode.start()]);
  const [directory, point] = [tempDirectory("rclone-"), mountpoint()];
  const env = {
    ...s3.environment,
    PATH: `${dirname(KISEKI)}:${process.env.PATH}`,
    HOME: directory,
    AWS_EC2_METADATA_DISABLED: "true",
    // The S3 client of rclone 1.60 fails to start with one.
    AWS_CA_BUNDLE: "",
    KISEKI_DATA_ADDR: node.addr,
    KISEKI_CREDENTIALS: await node.credentials("t"),
    KISEKI_CACHE_DIR: join(directory, "cache"),
    RCLONE_CONFIG_S3_TYPE: "s3",
    RCLONE_CONFIG_S3_PROVIDER: "Other",
    RCLONE_CONFIG_S3_ENV_AUTH: "true",
    RCLONE_CONFIG_S3_ENDPOINT: s3.direct.endpoint,
    RCLONE_MULTI_THREAD_CUTOFF: CUTOFF,
  };
  const bash = (script: string) => runOk("bash", ["-ec", script], { cwd: directory, env });
  const document = readFileSync(join(import.meta.dir, "../../docs/use/DATASETS.md"), "utf8");
  const lines = document.match(/^ {4}.* -- rclone (copy|check) .*$/gm) ?? [];
  const [copy = "", check = "", exportSnapshot = ""] = lines.map((line) =>
    line.replaceAll("/mnt/data", point).replaceAll("s3:BUCKET", `s3:${s3.bucket}`),
  );
  expect(lines).toHaveLength(3);
  await bash(`
    mkdir -p "source/a b/é"; for i in {1..40}; do seq $i > "source/a b/é/$i"; done; : > source/empty; echo label > source/labels.csv
    head -c ${LARGE} /dev/urandom > source/large; touch -d 2001-02-03 source/large
    rclone copy source s3:${s3.bucket}/imagenet
    kiseki namespace create datasets`);

  await bash(`${copy}\n${check}`);
  expect(await bash("kiseki ls -l kiseki://datasets/imagenet/large")).toContain(" 2001-02-03 00:00 ");
  expect(await bash(`RCLONE_VERBOSE=1 ${copy.trim()} 2>&1`)).toContain("There was nothing to transfer");

  await bash(
    `kiseki run ${point} --namespace datasets -- sh -ec 'kiseki snapshot create ${point} v1; rm ${point}/imagenet/large ${point}/imagenet/labels.csv'`,
  );
  await bash(`${exportSnapshot}\nrclone copy s3:${s3.bucket}/imagenet-v1 exported; diff -r source exported`);
  const reads = document.match(/^ {4}kiseki (ls|cat) .*$/gm) ?? [];
  expect(await bash(reads.join("\n"))).toMatch(/^datasets\ndefault\nd.* a b\n-.* empty\nlabel\n$/);
});
