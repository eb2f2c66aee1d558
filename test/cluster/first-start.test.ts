/** The mistakes of a new cluster: `cluster init` names them, and a failed first `serve` binds its data directory to none of them. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueNode, makeCa } from "#common/pki/certificates.ts";
import { oldEtcdNotice } from "#node/cluster/status/etcd-setup.ts";
import { Machine } from "../docs/machine.ts";
import { newDirectory, refused, serveOnce } from "../recovery/site.ts";
import { kiseki } from "../support/cli.ts";
import { TestEtcd } from "../support/cluster/test-etcd.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { s3Error } from "../support/stores/memory-bucket.ts";
import { NO_RESPONSE, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { tlsFront } from "../support/stores/tls-front.ts";

afterAll(cleanUp);
Object.assign(process.env, SCRIPTED_KEYS);

let etcd: TestEtcd;
beforeAll(async () => {
  etcd = await TestEtcd.start();
  await until(async () => (await init()).warnings?.length === 0, "etcd to respond");
});

/** `changes` replace the options that work, and null omits one. `warnings` is null after a failure. */
async function init(changes: Record<string, string | null> = {}) {
  const file = join(tempDirectory("cluster-"), "cluster.json");
  const usual = Object.fromEntries(etcd.options.flatMap((name, i) => (i % 2 === 0 ? [[name, etcd.options[i + 1]]] : [])));
  const options = Object.entries({ ...usual, "--chunks": tempDirectory("chunks-"), ...changes }).filter(([, value]) => value !== null);
  const { status, stderr } = await kiseki(["cluster", "init", ...options.flat(), "--out", file]);
  return { file, status, stderr, warnings: status === 0 ? (stderr.match(/(?<=^kiseki: warning: ).*/gm) ?? []) : null };
}

const onS3 = (s3: ScriptedS3, chunks = "s3://bucket/site") => init({ "--chunks": chunks, "--s3-endpoint": s3.endpoint });
const as = (file: string, node: string): string[] => ["--cluster", file, "--node-id", node];

function fileWith(text: string): string {
  const path = join(tempDirectory("file-"), "file");
  writeFileSync(path, text, { mode: 0o600 });
  return path;
}

test("[CLUSTER-21] cluster init names each mistake with etcd in one line, and writes no file", async () => {
  const ca = await makeCa("other");
  const other = await issueNode(ca, "other", "member", ["other.example"], 1);
  const [otherCa, cert, key] = [ca.cert, other.cert, other.key].map(fileWith);
  const listen = { hostname: "127.0.0.1", port: 0, socket: { data: (socket: Bun.Socket) => void socket.end() } };
  using plain = Bun.listen(listen);
  using misnamed = Bun.listen({ ...listen, tls: { ...other, ALPNProtocols: "\x02h2" } });
  using silent = Bun.listen({ ...listen, socket: { data() {} } });
  const mistakes: [Record<string, string | null>, string][] = [
    [{ "--etcd": `https://127.0.0.1:${await freePort()}` }, "the connection is refused"],
    [{ "--etcd": `https://127.0.0.1:${silent.port}` }, "check the address and the firewall"],
    [{ "--etcd": `https://127.0.0.1:${plain.port}` }, "the port does not speak TLS"],
    [{ "--etcd": etcd.urls[0].replace("https:", "http:") }, "whether it serves https://"],
    [{ "--etcd": `https://127.0.0.1:${misnamed.port}`, "--etcd-ca": otherCa }, "does not name this host"],
    [{ "--etcd-ca": null }, "from an unknown CA; give that CA with --etcd-ca"],
    [{ "--etcd-ca": otherCa }, "is not from the CA in --etcd-ca"],
    [{ "--etcd-ca": fileWith("text") }, "--etcd-ca is not a certificate"],
    [{ "--etcd-cert": null, "--etcd-key": null }, "etcd requires a client certificate"],
    [{ "--etcd-cert": cert, "--etcd-key": key }, "etcd refuses the certificate in --etcd-cert"],
    [{ "--etcd-key": key }, "--etcd-key is not the key of --etcd-cert"],
    [{ "--etcd-cert": key }, "--etcd-cert or --etcd-key is invalid"],
  ];
  for (const [changes, cause] of mistakes) {
    const { status, stderr, file } = await init(changes);
    expect([status, stderr.trimEnd().split("\n"), existsSync(file)]).toEqual([3, [expect.stringContaining(cause)], false]);
  }
});

test("[CLUSTER-21] cluster init warns of a dead endpoint and of a store that it cannot use, and writes nothing to the store", async () => {
  using s3 = new ScriptedS3();
  using hung = new ScriptedS3();
  hung.rule = () => NO_RESPONSE;
  const late = onS3(hung);
  const [dead, missing] = [`https://127.0.0.1:${await freePort()}`, join(tempDirectory("chunks-"), "missing")];
  expect((await init({ "--etcd": `${etcd.urls[0]},${dead}`, "--chunks": missing })).warnings).toEqual([
    `etcd does not respond at ${dead}: the connection is refused; check the port, and that etcd is running`,
    expect.stringContaining(`${missing} can't be reached from this machine (no such directory)`),
  ]);
  expect([(await onS3(s3)).warnings, s3.bucket.objects.size, existsSync(missing)]).toEqual([[], 0, false]);
  s3.bucket.objects.set("site/kiseki.json", { bytes: Buffer.from('{"cluster": "other"}'), modified: new Date() });
  expect((await onS3(s3)).warnings).toEqual([expect.stringContaining("belongs to another cluster (other)")]);
  s3.rule = () => s3Error(404, "NoSuchBucket");
  expect((await onS3(s3)).warnings).toEqual([expect.stringContaining("there is no such bucket")]);
  expect((await late).warnings).toEqual([expect.stringContaining("can't be reached from this machine (no response within")]);
});

test("[CLUSTER-21] cluster init writes no file for a bucket with an untrusted certificate, so the corrected command works", async () => {
  using s3 = new ScriptedS3();
  const { url, caFile } = await tlsFront(s3.endpoint, "127.0.0.1");
  const file = join(tempDirectory("cluster-"), "cluster.json");
  const args = ["cluster", "init", ...etcd.options, "--chunks", "s3://bucket/site", "--s3-endpoint", url, "--out", file];
  expect(await kiseki(args)).toMatchObject({ status: 3, stderr: expect.stringMatching(/^.* is not trusted .*NODE_EXTRA_CA_CERTS.*\n$/) });
  const trusting = { env: { NODE_EXTRA_CA_CERTS: caFile } };
  expect(await kiseki(args, trusting)).toMatchObject({ status: 0, stderr: expect.not.stringContaining("warning") });
  expect(await kiseki(args, trusting)).toMatchObject(refused("delete it if no node has started with it"));
});

test("[CLUSTER-22] after failed first starts, a data directory accepts a corrected or a new cluster file, and another id", async () => {
  using s3 = new ScriptedS3();
  const dataDir = newDirectory();
  const edited = (file: string, from: string, to: string): string => fileWith(readFileSync(file, "utf8").replace(from, to));

  const deadEtcd = edited((await onS3(s3)).file, etcd.urls[0], `https://127.0.0.1:${await freePort()}`);
  const waiting = Bun.spawn([KISEKI, "serve", "--listen", "127.0.0.1:0", "--data-dir", dataDir, ...as(deadEtcd, "x")], {
    stdio: ["ignore", "ignore", "ignore"],
  });
  await until(() => existsSync(join(dataDir, "pki")), "the node to take the cluster's keys").finally(() => waiting.kill("SIGKILL"));
  await waiting.exited;

  const { file } = await onS3(s3, "s3://bucket/taken");
  s3.bucket.objects.set("taken/kiseki.json", { bytes: Buffer.from('{"cluster": "other"}'), modified: new Date() });
  expect(await serveOnce(dataDir, as(file, "y"))).toMatchObject(refused("belongs to another cluster"));

  // This start fails after it has opened its store.
  using occupied = Bun.listen({ hostname: "127.0.0.1", port: 0, socket: { data() {} } });
  const late = [...as((await onS3(s3, "s3://bucket/early")).file, "z"), "--listen", `127.0.0.1:${occupied.port}`];
  expect(await kiseki(["serve", "--data-dir", dataDir, ...late])).toMatchObject(refused("address already in use"));

  await using node = await TestNode.start({ dataDir, args: as(edited(file, "bucket/taken", "bucket/free"), "a") });
  const { cluster } = JSON.parse(readFileSync(file, "utf8"));
  expect(JSON.parse(readFileSync(await node.credentials("t"), "utf8"))).toMatchObject({ cluster });
  expect(JSON.parse(readFileSync(join(dataDir, "chunks.json"), "utf8"))).toMatchObject({ cluster, chunks: "s3://bucket/free" });
});

test("[CLUSTER-22] a data directory keeps its CA once it has joined, or has issued credentials", async () => {
  const [first, second] = [(await init()).file, (await init()).file];
  const [joined, issuing] = [await TestNode.start({ args: as(first, "a") }), newDirectory()];
  expect(await serveOnce(issuing, as(first, "a"))).toMatchObject(refused("node a is already running"));
  await runOk(KISEKI, ["tenant", "create", "t", "--ca", join(issuing, "pki"), "--out", join(tempDirectory("tenant-"), "t.json")]);
  await joined.stop();
  for (const dataDir of [joined.dataDir, issuing])
    expect(await serveOnce(dataDir, as(second, "a"))).toMatchObject(refused("has the keys of another cluster"));
});

test("[CLUSTER-21] init, status, import, recover and a new node refuse separate etcds, even with equal ids; one member under two names is accepted", async () => {
  const machine = await Machine.start();
  const [one, two] = ["http://n1:2379", "http://n2:2379"];
  // Both advertise etcd's default peer URL, from which it derives its ids.
  const start = (n: number) => `etcd --data-dir /srv/etcd${n} --unsafe-no-fsync --listen-peer-urls http://127.0.0.1${n}:2380 \
    --{listen,advertise}-client-urls=http://127.0.0.1${n}:2379 2> /dev/null &
    repeat etcdctl --endpoints n${n}:2379 endpoint health`;
  const initWith = (endpoints: string, file: string) =>
    `kiseki cluster init --etcd ${endpoints} --insecure-etcd --chunks /srv --out ${file}`;
  await machine.run(`ln -s ${KISEKI} /usr/local/bin/kiseki; ${start(1)}`);
  expect(await machine.run(initWith(`${one},http://e1:2379`, "alias.json"))).not.toContain("warning");
  await machine.run("kiseki cluster status --cluster alias.json");
  expect(await machine.run(initWith(`${one},${two}`, "early.json"))).toContain(`etcd does not respond at ${two}`);

  await machine.run(start(2));
  const serve = "kiseki serve --cluster early.json --data-dir /srv/a --listen n1:9100";
  const fill = ["import", "recover --from-store --out late.json"].map(
    (verb) => `kiseki cluster ${verb} --cluster early.json --data-dir /srv/a --node-id a`,
  );
  for (const command of [initWith(`${one},${two}`, "late.json"), "kiseki cluster status --cluster early.json", serve, ...fill])
    expect(await machine.run(command, 1)).toContain(`kiseki: ${one}, ${two} belong to separate etcds`);
  await machine.run("test ! -e late.json -a ! -e /srv/a/pki");
});

test("[CLUSTER-21] init and status mention an old etcd, and succeed", async () => {
  const notice = oldEtcdNotice([/Version: (\S+)/.exec(await runOk("etcd", ["--version"]))?.[1] ?? null]);
  const { file, stderr } = await init();
  expect(/(?<=^kiseki: note: ).*/m.exec(stderr)?.[0] ?? null).toBe(notice);
  expect(/^etcd .*/m.exec(await runOk(KISEKI, ["cluster", "status", "--cluster", file]))?.[0] ?? null).toBe(notice);
});

test("[CLUSTER-31] a new cluster refuses an etcd member that admits anonymous clients; a running one serves, and its status fails", async () => {
  const machine = await Machine.start();
  const [one, two] = ["https://n1:2379", "https://n2:2379"];
  const peers = "n1=http://127.0.0.11:2380,n2=http://127.0.0.12:2380";
  const start = (n: number, more = "") => `etcd --name n${n} --data-dir /srv/etcd${n} --unsafe-no-fsync --initial-cluster ${peers} \
    --{listen,initial-advertise}-peer-urls=http://127.0.0.1${n}:2380 --{listen,advertise}-client-urls=https://127.0.0.1${n}:2379 \
    --cert-file etcd.pem --key-file etcd.key ${more} 2> /dev/null &`;
  const etcdctl = `etcdctl --endpoints ${two} --cacert ca.pem`;
  await machine.run(`ln -s ${KISEKI} /usr/local/bin/kiseki; echo secret > password
    new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    $new -subj /CN=ca -keyout ca.key -out ca.pem
    $new -subj /CN=etcd -keyout etcd.key -out etcd.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=DNS:n1,DNS:n2,IP:127.0.0.12
    ${start(1, "--client-cert-auth --trusted-ca-file ca.pem")} ${start(2)}
    repeat ${etcdctl} endpoint health`);
  const initWith = (endpoints: string, file: string, more = "") =>
    `kiseki cluster init --etcd ${endpoints} --etcd-ca ca.pem --etcd-cert etcd.pem --etcd-key etcd.key --chunks /srv/${file} --lease 10s --out ${file} ${more}`;
  const serve = (file: string, n: number) => `kiseki serve --cluster ${file} --node-id n${n} --data-dir /srv/n${n} --listen n${n}:9100`;
  const login = "--etcd-user root --etcd-password-file password";
  const open = `kiseki: etcd at ${two} admits clients without authentication`;
  for (const more of ["", login]) expect(await machine.run(initWith(`${one},${two}`, "refused", more), 2)).toStartWith(open);
  await machine.run(`test ! -e refused && ${initWith("https://127.0.0.12:2379", "loopback")}`);

  await machine.run(initWith(`${one},${two}`, "allowed", "--insecure-etcd"));
  await machine.run("(umask 077; sed 's/#insecure//' allowed > earlier)");
  expect(await machine.run(serve("earlier", 1), 2)).toStartWith(open);
  await machine.run(`serve ${serve("allowed", 1)} && repeat kiseki cluster status --cluster allowed`);
  await machine.run(`serve ${serve("earlier", 2)}`);
  expect(await machine.run("kiseki cluster status --cluster earlier", 1)).toContain(open);
  await machine.run("kiseki tenant create t --ca /srv/n2/pki --out t.json");
  await machine.run("repeat eval 'kiseki status --data-dir /srv/n2 | grep \"without authentication\"'");

  await machine.run(`${etcdctl} user add root:secret && ${etcdctl} user grant-role root root; ${etcdctl} auth enable`);
  await machine.run(initWith(two, "protected", login));
});
