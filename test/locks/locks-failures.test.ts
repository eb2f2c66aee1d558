/** Locks between mounts while mounts, networks and the node fail. Two holders are never active at once. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

let node: TestNode;
let here: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  here = await TestMount.mount(node);
});
afterAll(cleanUp);

async function opened(path: string, flags = "O_RDWR"): Promise<Locker> {
  const locker = new Locker();
  expect(await locker.do(`open f ${path} ${flags}`)).toBe("ok");
  return locker;
}

/** Waits until the mount notices. It learns of lost locks when it reconnects. */
function untilResponse(locker: Locker, command: string, response: string): Promise<void> {
  return until(async () => (await locker.do(command)) === response, `${command} to give ${response}`);
}

test("[LOCK-3] a waiter on another mount gets a killed mount's locks when its lease expires", async () => {
  await using dying = await TestMount.mount(node);
  const a = await opened(join(dying.path, "killed"));
  expect(await a.all("flock f ex", "range f ex 0 10")).toEqual(["ok", "ok"]);
  const b = await opened(join(here.path, "killed"));
  expect(await b.do("flock f ex")).toBe("EAGAIN");
  const waits = b.do("flock f ex wait");
  await dying.kill();
  expect(await waits).toBe("ok");
  expect(await b.do("range f ex 0 0 wait")).toBe("ok");
  for (const one of [a, b]) await one.end();
});

test("[LOCK-3] a frozen mount loses its locks to another mount; its holders get EIO, and their writes do not overwrite the new holder's", async () => {
  await using frozen = await TestMount.mount(node);
  const holder = await opened(join(frozen.path, "frozen"));
  const reader = await opened(join(frozen.path, "frozen"), "O_RDONLY");
  const bystander = await opened(join(frozen.path, "other"));
  expect(await holder.all("range f ex 0 10", "write f before", "fsync f", "write f BEFORE")).toEqual(["ok", "6", "ok", "6"]);
  expect(await reader.do("range f sh 20 1")).toBe("ok");
  expect(await bystander.all("flock f ex", "write f mine")).toEqual(["ok", "4"]);
  frozen.freeze();
  const next = await opened(join(here.path, "frozen"));
  expect(await next.do("range f ex 0 0 wait")).toBe("ok");
  expect(await next.all("read f", "write f after", "fsync f")).toEqual(["before", "5", "ok"]);
  frozen.resume();
  await untilResponse(holder, "write f again", "EIO");
  expect(await holder.all("read f", "fsync f", "truncate f", "range f ex 0 10")).toEqual(["EIO", "EIO", "EIO", "EIO"]);
  await untilResponse(reader, "read f", "EIO");
  expect(await bystander.all("write f still", "fsync f")).toEqual(["5", "ok"]);
  expect(frozen.log().match(/locks on this file went to another mount/g)?.length).toBe(1);
  // After a reopen, the file has the other mounts' changes.
  await holder.do("close f");
  await reader.do("close f");
  expect(await next.do("range f un 0 0")).toBe("ok");
  expect(await holder.all(`open f ${join(frozen.path, "frozen")} O_RDWR`, "range f ex 0 10", "read f")).toEqual(["ok", "ok", "aftere"]);
  for (const one of [holder, reader, bystander, next]) await one.end();
});

test("[SHARE-8] locks survive repeated kills of the node, and waiters still get theirs", async () => {
  // A new node, which has no dead mounts to wait for.
  await using own = await TestNode.start();
  await using first = await TestMount.mount(own);
  await using there = await TestMount.mount(own);
  for (let restart = 0; restart < 2; restart++) {
    const name = `restart-${restart}`;
    const [a, b, alone] = [
      await opened(join(first.path, name)),
      await opened(join(there.path, name)),
      await opened(join(there.path, `${name}-alone`)),
    ];
    expect(await a.all("range f ex 0 10", "flock f ex")).toEqual(["ok", "ok"]);
    expect(await b.all("range f ex 10 10", "range f ex 0 1")).toEqual(["ok", "EAGAIN"]);
    expect(await alone.do("flock f ex")).toBe("ok");
    const waits = b.do("range f ex 0 1 wait");
    await own.restart("SIGKILL");
    const third = await opened(join(first.path, `${name}-alone`));
    expect(await third.do("flock f ex")).toBe("EAGAIN");
    expect(await a.all("range f ex 10 1", "write f held", "fsync f", "range f un 0 10")).toEqual(["EAGAIN", "4", "ok", "ok"]);
    expect(await waits).toBe("ok");
    expect(await b.do("read f")).toBe("held");
    expect(await alone.all("write f mine", "fsync f")).toEqual(["4", "ok"]);
    for (const one of [a, b, alone, third]) await one.end();
  }
});

/** Inserts rows, each in a transaction of its own that moves money between two accounts; prints how many were acknowledged. */
const WRITER = `
import sqlite3, sys, time
path, who, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
db = sqlite3.connect(path, timeout=60, isolation_level=None)
done, end = 0, time.monotonic() + seconds
while time.monotonic() < end or done < 5:
    db.execute("BEGIN IMMEDIATE")
    db.execute("UPDATE accounts SET amount = amount - 1 WHERE id = 1")
    db.execute("INSERT INTO log(who, n, filler) VALUES (?, ?, ?)", (who, done, "x" * (done % 7 * 500)))
    db.execute("UPDATE accounts SET amount = amount + 1 WHERE id = 2")
    db.execute("COMMIT"); done += 1
    print(done, flush=True)
`;

const SCHEMA =
  "CREATE TABLE accounts(id INTEGER PRIMARY KEY, amount INT); INSERT INTO accounts VALUES (1, 0), (2, 0); CREATE TABLE log(who, n, filler);";
const CHECK =
  "PRAGMA integrity_check; SELECT (SELECT -amount FROM accounts WHERE id = 1) = (SELECT count(*) FROM log), (SELECT sum(amount) FROM accounts);";

test("[SHARE-7] SQLite with a rollback journal, written from two mounts at once: no transaction is lost or torn, and integrity_check passes", async () => {
  await using there = await TestMount.mount(node);
  const sql = (mount: TestMount, script: string) =>
    runOk("sqlite3", ["-batch", "-bail", "-cmd", ".timeout 60000", join(mount.path, "both.db")], { stdin: script });
  await sql(here, SCHEMA);
  const writers = [here, there, here, there].map((mount, i) =>
    runOk("python3", ["-c", WRITER, join(mount.path, "both.db"), `w${i}`, "4"], { timeoutMs: 150_000 }),
  );
  const counts = (await Promise.all(writers)).map((out) => Number(out.trim().split("\n").at(-1)));
  const total = counts.reduce((sum, count) => sum + count, 0);
  for (const mount of [here, there]) {
    expect(await sql(mount, CHECK)).toBe("ok\n1|0\n");
    expect(await sql(mount, "SELECT count(*) FROM log;")).toBe(`${total}\n`);
  }
});

test("[SHARE-7] when SQLite writers are killed inside transactions, the next writer on either mount rolls them back", async () => {
  // A leftover journal must be visible at once.
  const fresh = { args: ["-o", "meta_ttl_ms=0"] };
  await using one = await TestMount.mount(node, fresh);
  await using two = await TestMount.mount(node, fresh);
  const path = (mount: TestMount) => join(mount.path, "killed.db");
  await runOk("sqlite3", [path(one)], { stdin: SCHEMA });
  let acknowledged = 0;
  for (let i = 0; i < 8; i++) {
    const mount = i % 2 === 0 ? one : two;
    const writer = Bun.spawn(["python3", "-c", WRITER, path(mount), `w${i}`, "60"], {
      env: cleanEnvironment(),
      stdin: "ignore",
      stdout: "pipe",
      stderr: "inherit",
    });
    const reader = writer.stdout.getReader();
    let text = "";
    while (text.split("\n").length < 6 + i) text += Buffer.from((await reader.read()).value ?? []).toString();
    await Bun.sleep(i * 3);
    writer.kill("SIGKILL");
    for (let { value, done } = await reader.read(); !done; { value, done } = await reader.read())
      text += Buffer.from(value ?? []).toString();
    acknowledged += text.split("\n").length - 1;
    const { stdout } = await run("sqlite3", ["-cmd", ".timeout 60000", path(mount === one ? two : one)], {
      stdin: `${CHECK} SELECT count(*) FROM log;`,
    });
    expect(stdout).toStartWith("ok\n1|0\n");
    // The last transaction may have committed without being reported.
    const count = Number(stdout.trim().split("\n").at(-1));
    expect(count).toBeWithin(acknowledged, acknowledged + 2);
    acknowledged = count;
  }
});
