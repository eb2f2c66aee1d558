/** "-" is a standard stream or a usage error, and never the name of a file. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { project } from "../datasets/sync-site.ts";
import { Site } from "../recovery/site.ts";
import { cleanUp, TestNode } from "../support/harness.ts";

afterAll(cleanUp);

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});

test("--out - prints the file, and nothing else", async () => {
  const { sh, mount } = await project(node);
  await using _mount = await mount("m");
  const site = await Site.create();
  const listed = await sh(`umask 077; kiseki tenant create piped --ca $CA --out - | cat > key; kiseki namespace list --credentials key`);
  expect(listed).toBe("default\n");
  for (const who of ["page node1", "operator alice"])
    expect(await sh(`kiseki certificate ${who} --ca $CA --out -`)).toMatch(/^-----BEGIN PRIVATE KEY.*END CERTIFICATE-----\n?$/s);
  expect(JSON.parse(await sh(`kiseki cluster init --etcd ${site.etcd.url} --chunks ${site.chunks} --out -`))).toHaveProperty("ca");
  expect(await sh("kiseki debug m/ --out - | tar tz")).toContain("versions.txt");
  expect(await sh("ls")).toBe("key\nm\n");
});

test("a tenant whose key cannot be delivered is not created", async () => {
  const { sh, failure } = await project(node);
  for (const output of ["exec > /dev/full", "exec > >(:); wait $!"])
    expect(await failure(`${output}; kiseki tenant create lost --ca $CA --out -`)).toMatch(/^1 kiseki: standard output: .*\n$/);
  expect(await sh("kiseki tenant list --ca $CA")).not.toContain("lost");
});

test("a log goes to standard error, and any other - is refused", async () => {
  const { sh, failure } = await project(node);
  for (const option of ["--log-file -", "-o log_file=-"])
    expect(await failure(`mkdir -p m; kiseki run m --cache-mode bypass ${option} -- true`)).toMatch(/^0 .*\{"level":/s);
  const refused = [
    "man --out -",
    "sync $NS -",
    "ls --credentials -",
    "tenant passphrase -",
    "backup --data-dir $CA/.. --to -",
    "mount m -o pid_file=-",
  ];
  for (const command of refused) expect(await failure(`kiseki ${command}`), command).toMatch(/^2 kiseki: .*-.*(\.\/-|a path).*\n$/);
  expect(await sh("ls")).toBe("m\n");
});
