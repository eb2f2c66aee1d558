/** On a node's host, --data-dir takes the place of --ca and --data-addr. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

test("every administrative command works with --data-dir, whichever node the environment names", async () => {
  const node = await TestNode.start();
  const options = { cwd: tempDirectory(), env: { ...process.env, KISEKI_DATA_ADDR: "not an address", KISEKI_CREDENTIALS: "acme.json" } };
  const argsOf = (command: string): string[] => [...command.split(" "), "--data-dir", node.dataDir];
  const out = (command: string): Promise<string> => runOk(KISEKI, argsOf(command), options);
  const steps = {
    "tenant create acme --out acme.json": "acme",
    "tenant renew acme --credentials acme.json": "acme",
    "tenant issuer acme --credentials acme.json --label slurm --out issuer.json": "issuer of tenant acme",
    "tenant list": "slurm",
    "namespace create results --inodes 100": "quota 100 inodes",
    "tenant limit acme --namespace results --bytes 1G --json": '"bytes":1073741824,"inodes":100',
    "namespace rename results other": "renamed to other",
    "snapshot create v1 --namespace other": "v1",
    "snapshot list kiseki://other": "v1",
    "fsck kiseki://default --json": "default",
    "namespace delete other --force": "you can restore it",
    "namespace undelete other": "restored namespace other",
    "namespace rename other results": "renamed to results",
    "namespace list": "results",
    quota: "results: bytes",
    "tenant rotate acme": "acme",
    "migrate --json": "acme",
    "tenant grant acme --namespace results --expires 1h --label job --out job.json": "job",
    "tenant revoke acme --label job": "1 certificate revoked",
    "tenant grants acme": "job\trevoked",
    "certificate page node1 --out page.pem": "node1",
    status: "acme",
    clients: "no mount",
    "tenant shred acme --yes": "is shredded",
  };
  for (const [command, text] of Object.entries(steps)) expect(await out(command), command).toContain(text);
  const serial = /serial (\w+)/.exec(await out("certificate operator alice --out alice.pem"))?.[1];
  expect(await out(`certificate revoke ${serial}`)).toContain("revoked");
  expect(readFileSync(join(node.dataDir, "audit.log"), "utf8")).toContain("kiseki tenant create");

  await node.stop();
  for (const [args, status, text] of [
    [argsOf("clients"), 3, "its storage node is not running"],
    [argsOf("namespace list"), 3, "its storage node is not running"],
    [argsOf("restore --in-place --from lost"), 2, "give your copy of its pki directory with --ca"],
    [argsOf("tenant list --ca pki"), 2, "cannot be used with"],
    [["tenant", "list", "--data-dir", "."], 1, "not a storage node's data directory"],
  ] as const)
    expect(await run(KISEKI, args, options)).toMatchObject({ status, stderr: expect.stringContaining(text) });
});
