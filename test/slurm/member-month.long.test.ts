/**
 * A member's month on the site of docs/operate/SLURM-SETUP.md, with a storage cluster on S3. After the project's creation, every step is
 * the member's, on the login node.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { NamespaceUsage } from "#client/admin/namespace-usage.ts";
import { cleanUp } from "../support/harness.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { RecipeSite } from "./recipe-site.ts";
import { startStorage } from "./storage-cluster.ts";

const [SAMPLES, SAMPLE_BYTES] = [8, 2_000_000];
const VERSION_BYTES = SAMPLES * SAMPLE_BYTES;
/** Short, so that the month's mount renews its grant, and long enough for a login on an overloaded machine. */
const GRANT_SECONDS = 90;
/** The member's steps take some minutes on two cores. */
const MONTH_MS = 900_000;

/** train.sh COMMAND: runs the command, which finds the job's snapshot in $data, and the live project in $results. */
const JOB = `#!/bin/bash
export data=/tmp/data-$SLURM_JOB_ID results=/tmp/results-$SLURM_JOB_ID
exec kiseki run --mkdir $data --results $results -- sh -c "$1"
`;

let site: RecipeSite;
let startedAt: string;

const carol = (script: string): Promise<string> => site.ok("carol", script);
const usage = async (): Promise<NamespaceUsage> => JSON.parse(await carol(`kiseki namespace list -l --json | grep '"genome"'`));
const versionsIn = (bytes: number | null): number => Math.round((bytes ?? Number.NaN) / VERSION_BYTES);

beforeAll(async () => {
  const s3 = await TestS3.start();
  site = await RecipeSite.start((slurm) => startStorage(slurm, s3));
  await site.ok("alice", "kiseki umount projects");
  await site.administer(`echo GRANT_LOGIN_LIFETIME=${GRANT_SECONDS} >> /etc/kiseki/grants.conf
    groupadd proj-genome; useradd --create-home --groups proj-genome carol
    kiseki namespace create home-carol --owner carol --mode 700 --bytes 1G
    kiseki namespace create genome --owner root:proj-genome --mode 2770 --bytes 1G`);
  startedAt = new Date().toISOString();
}, S3_START_MS + MONTH_MS);
afterAll(cleanUp);

/** Imports new content for every sample, creates their snapshot, and returns their hash. */
function addVersion(name: string): Promise<string> {
  return carol(`mkdir -p samples; cd samples; head -c ${VERSION_BYTES} /dev/urandom | split --bytes ${SAMPLE_BYTES}
    kiseki sync --trash-days 0 . kiseki://genome/train >&2
    kiseki snapshot create kiseki://genome ${name} >&2
    cat * | sha256sum`);
}

async function runJob(snapshot: string, command: string) {
  const comment = `kiseki-namespace:genome kiseki-snapshot:${snapshot} kiseki:/train`;
  return await site.slurm.result(await carol(`sbatch --parsable --comment '${comment}' train.sh '${command}'`), "carol");
}

async function train(snapshot: string): Promise<string> {
  const result = await runJob(snapshot, `cat $data/train/* | sha256sum > $results/model-${snapshot}`);
  expect(result).toEqual({ state: "COMPLETED", exitCode: "0:0", output: "" });
  return await carol(`cat projects/genome/model-${snapshot}`);
}

test(
  "a member versions a dataset, trains on it, restores a file and frees the quota, without the administrator",
  async () => {
    expect(await carol("mkdir projects; kiseki mount projects --namespace all --log-file mount.log; ls projects")).toBe(
      "datasets\ngenome\nhome-carol",
    );
    await carol(`cat > train.sh <<'END'\n${JOB}END`);

    const first = await addVersion("v1");
    expect(await train("v1")).toBe(first);
    const second = await addVersion("v2");
    expect([await train("v2"), await train("v1")]).toEqual([second, first]);
    const snapshots = "kiseki snapshot list kiseki://genome | awk 'NR > 1 { print $1, $NF }'";
    expect(await carol(snapshots)).toBe("v1 grant:carol@login\nv2 grant:carol@login");

    // No snapshot has this model, so only the trash can return it. The job cannot harm a snapshot.
    const careless = await runJob("v2", "rm $results/model-v2; kiseki snapshot delete kiseki://genome v1");
    expect(careless).toMatchObject({ state: "FAILED", output: expect.stringContaining("--snapshots") });
    await carol("test ! -e projects/genome/model-v2; kiseki trash restore projects/genome/model-v2");
    expect(await carol("cat projects/genome/model-v2")).toBe(second);

    // The live tree explains only half of the usage.
    const du = JSON.parse(await carol("kiseki du --json -d 0 kiseki://genome/train"));
    expect(du).toMatchObject({ files: SAMPLES });
    expect(await carol("kiseki quota projects/genome")).toMatch(/^genome: bytes +30\.\d MiB +1\.0 GiB/m);
    await site.slurm.untilTrue(
      "the first version to count for its snapshot",
      async () => versionsIn((await usage()).snapshots.bytes) === 1,
    );
    expect(await usage()).toMatchObject({ snapshots: { count: 2 }, trash: { bytes: 0 } });
    await carol("kiseki snapshot delete kiseki://genome v1");
    await site.slurm.untilTrue("the first version's space", async () => versionsIn((await usage()).bytes.used) === 1);
    expect(await carol(snapshots)).toBe("v2 grant:carol@login");
    expect(await carol("cat projects/genome/train/* | sha256sum")).toBe(second);

    await site.slurm.until("grep -q 'the credentials were renewed' ~carol/mount.log");
    expect(await carol("kiseki umount projects > /dev/null; grep -rl 'PRIVATE KEY' . || true")).toBe("");
    // The issuer has only issued and revoked grants, for which it opens a session.
    const audit = (await site.slurm.ok("cat /run/site/node*/audit.log")).split("\n").map((line) => JSON.parse(line));
    const others = audit.filter(({ time, who }) => time > startedAt && !who.label?.startsWith("carol@"));
    expect(new Set(others.map(({ who, action }) => `${who.role} ${action}`))).toEqual(
      new Set(["issuer session", "issuer grantIssue", "issuer certificateRevoke"]),
    );
  },
  MONTH_MS,
);
