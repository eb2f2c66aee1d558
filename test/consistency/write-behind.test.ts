/**
 * Write-behind: changes that a mount has batched but not sent, when the client is killed, frozen, or refused by the node.
 * The two-mount suites cover the visibility of these changes to other mounts.
 */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { ControlClient } from "#client/control/client.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { until } from "../support/deadline.ts";
import {
  allowWarnings,
  cleanEnvironment,
  cleanUp,
  declareFault,
  KISEKI,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

/** The sets of processes that are killed together, in rotation. */
const VICTIMS = ["process supervisor", "process supervisor node", "process", "process node", "supervisor", "supervisor node", "node"];
const KILLS = Number(process.env.KISEKI_TEST_PREFIX_KILLS ?? VICTIMS.length);
const NODE_KILLS = 3;
const KILL_AFTER_MIN_MS = 100;
const KILL_AFTER_MAX_MS = 1_500;
/**
 * A busy writer's fsyncs send each batch long before its timer would. So in further rounds the writer ends, and the kill finds its last
 * batch waiting for the timer, in flight to a frozen node, or applied.
 */
const BATCH_PHASES = ["waiting", "in flight", "applied"] as const;
const BATCH_VICTIMS = ["process supervisor", "process", "process node", "node"];
const ROUNDS = [
  ...Array.from({ length: KILLS }, (_, kill) => ({ phase: "busy", victims: VICTIMS[kill % VICTIMS.length] ?? "" })),
  ...BATCH_PHASES.flatMap((phase) => BATCH_VICTIMS.map((victims) => ({ phase, victims }))),
];
/** A history of this many files ends with six that are not synced, one of which needs a chunk. */
const SHORT_HISTORY_FILES = 20;
/** A frozen node stays so for longer than a batch's timer of a second. */
const FROZEN_MS = 1_500;
/** A batch is sent after a second, but the machine may be busy. */
const SENT_BY_ITSELF_MS = 60_000;
setDefaultTimeout(300_000 + ROUNDS.length * 20_000);
const POSIX_LAB = { PYTHONPATH: `${import.meta.dir}/../support/posix`, PYTHONDONTWRITEBYTECODE: "1" };

let node: TestNode;
beforeAll(async () => {
  console.log(howToRepeat("write-behind"));
  node = await TestNode.start();
});
afterAll(cleanUp);

function begin(cwd: string, snippet: string): Bun.Subprocess<"ignore", "pipe", "inherit"> {
  const source = `from posix_lab import *\n${snippet}`;
  return Bun.spawn(["python3", "-c", source], { cwd, env: cleanEnvironment(POSIX_LAB), stdio: ["ignore", "pipe", "inherit"] });
}

async function python(cwd: string, snippet: string): Promise<string[]> {
  const child = begin(cwd, snippet);
  const text = await new Response(child.stdout).text();
  expect(await child.exited).toBe(0);
  return text.split("\n").slice(0, -1);
}

async function exclusiveOf(mount: TestMount): Promise<{ unsent: number; lost: number }> {
  const { exclusive } = await new ControlClient(findRuntimeEntry(mount.path)?.control ?? "").stats();
  if (!exclusive) throw new Error("the mount has no write-behind");
  return exclusive;
}

/** Waits until the mount has sent all batches without being asked to. */
async function allSent(mount: TestMount): Promise<void> {
  const deadline = performance.now() + SENT_BY_ITSELF_MS;
  for (let unsent = 1; unsent > 0; await Bun.sleep(100)) {
    ({ unsent } = await exclusiveOf(mount));
    if (performance.now() > deadline) throw new Error(`${unsent} changes are still not sent`);
  }
}

test("files that are written and truncated before their first flush are empty on every mount", async () => {
  const [mount, other] = [await TestMount.mount(node), await TestMount.mount(node)];
  await runOk("bash", ["-ec", "mkdir emptied; cd emptied; echo old > before"], { cwd: mount.path });
  await allSent(mount);
  await runOk(
    "bash",
    ["-ec", "cd emptied; echo new > before; : > before; echo new > made; : > made; echo a > again; : > again; echo b > again"],
    {
      cwd: mount.path,
    },
  );
  const read = "cd emptied; stat -c '%n %s' *; cat *";
  expect(await runOk("bash", ["-ec", read], { cwd: other.path })).toBe("again 2\nbefore 0\nmade 0\nb\n");
  await runOk("rm", ["-r", "emptied"], { cwd: mount.path });
  await Promise.all([mount.unmount(), other.unmount()]);
});

test("[WRITE-3] close() of a file of about 100 KiB does not wait for the node; the file stays readable, and the next process sends it after a kill", async () => {
  // With no cache, and below with no page cache, reads can only be served from the unsent changes.
  const mount = await TestMount.mount(node, { args: ["--cache-mode", "bypass"] });
  const content = `content = lambda n: b"%d" % n * (40_000 + n * 200_000)`;
  const same = `show("same", [get(f"later/{n}") == content(n) for n in range(4)])`;
  const lines = await python(
    mount.path,
    py`
      ${content}
      os.mkdir("later"); put("later/first", b"1"); with_fd("later", os.O_RDONLY, os.fsync)
      os.kill(${node.pid}, signal.SIGSTOP)
      try:
          for n in range(4):
              put("later/new", content(n)); os.rename("later/new", f"later/{n}")
              with_fd(f"later/{n}", os.O_RDONLY, lambda fd: os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED))
          ${same}
      finally:
          # With the node goes what had reached its sockets.
          os.kill(${mount.pid}, signal.SIGKILL); os.kill(${node.pid}, signal.SIGKILL)
    `,
  ).finally(() => node.restart());
  expect(lines).toEqual(["same: [True, True, True, True]"]);
  await runOk("sync", [mount.path]);
  await mount.unmount();
  const after = await TestMount.mount(node);
  expect(await python(after.path, `${content}\n${same}`)).toEqual(lines);
  await after.unmount();
});

/** A long sequence of changes that each produce a different tree, and the expected tree after the first N. */
const HISTORY = py`
  def history(count):
      """Each step: what it does, and how it changes a dict of paths (None: a directory)."""
      def move(tree, old, new): tree[new] = tree.pop(old)
      for i in range(count):
          d, f, l, g, text = f"d{i}", f"d{i}/f", f"l{i}", f"g{i}", f"text {i}" * (10_000 if i % 11 == 3 else 1)
          yield lambda: os.mkdir(d), lambda tree: tree.update({d: None})
          yield lambda: os.close(os.open(f, os.O_CREAT | os.O_EXCL | os.O_WRONLY)), lambda tree: tree.update({f: ""})
          yield lambda: put(f, text.encode()), lambda tree: tree.update({f: text})
          yield lambda: os.link(f, l), lambda tree: tree.update({l: text})
          yield lambda: os.rename(f, g), lambda tree: move(tree, f, g)
          if i % 7 == 6: yield lambda: with_fd(g, os.O_RDONLY, os.fsync), None
          if i >= 2:
              yield lambda: os.unlink(f"g{i - 2}"), lambda tree: tree.pop(f"g{i - 2}")
              yield lambda: os.rmdir(f"d{i - 2}"), lambda tree: tree.pop(f"d{i - 2}")
  def found():
      tree = {}
      for at, directories, files in os.walk("."):
          for name in directories: tree[os.path.relpath(os.path.join(at, name))] = None
          for name in files: path = os.path.relpath(os.path.join(at, name)); tree[path] = get(path).decode()
      return tree
`;

test("[WRITE-3, BUFFER-1] kills of mount process, supervisor and node in every combination lose no step; if the first two both die, only steps since the last fsync", async () => {
  const chance = new Chance(SEED);
  const journals = tempDirectory("journals-");
  let mount = await TestMount.mount(node);
  for (const [kill, { phase, victims }] of ROUNDS.entries()) {
    const directory = `history-${kill}`;
    await python(mount.path, `os.mkdir("${directory}")`);
    const journal = join(journals, directory);
    const writer = begin(
      join(mount.path, directory),
      py`
        log = os.open("${journal}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        ${HISTORY.replaceAll("\n", "\n        ")}
        for act, change in history(${phase === "busy" ? "10**6" : SHORT_HISTORY_FILES}):
            if os.path.exists("${journal}.stop"): break
            try: act()
            except OSError: sys.exit(1)
            os.write(log, b"." if change else b"S")
      `,
    );
    await until(() => existsSync(journal));
    if (phase === "busy") await Bun.sleep(KILL_AFTER_MIN_MS + chance.below(KILL_AFTER_MAX_MS - KILL_AFTER_MIN_MS));
    else expect(await writer.exited).toBe(0);
    if (phase === "applied") await allSent(mount);
    if (phase === "in flight") {
      node.freeze();
      await Bun.sleep(FROZEN_MS);
    }
    const isMountLost = victims.includes("process supervisor");
    if (victims.includes("node")) await node.kill();
    if (isMountLost) await mount.kill();
    else if (victims.includes("process")) process.kill(mount.pid, "SIGKILL");
    else if (victims.includes("supervisor")) process.kill(mount.supervisorPid, "SIGKILL");
    if (victims.includes("node")) await node.restart();
    else if (phase === "in flight") node.resume();
    writeFileSync(`${journal}.stop`, "");
    const status = await writer.exited;
    if (!isMountLost) {
      expect({ victims, status }).toEqual({ victims, status: 0 });
      await runOk("sync", [mount.path]);
      await mount.unmount();
    }
    // The new mount checks this round, and is the victim of the next.
    mount = await TestMount.mount(node);
    const lines = await python(
      mount.path,
      py`
        ${HISTORY.replaceAll("\n", "\n        ")}
        steps = get("${journal}").decode(); synced = ${isMountLost && phase !== "applied" ? 'steps.rfind("S") + 1' : "len(steps)"}
        tree, there, fits = {}, None, False
        try: os.chdir("${directory}"); there = found()
        except FileNotFoundError: there = {}
        for number, (act, change) in enumerate(history(10**6)):
            if number >= synced and tree == there: fits = True; break
            if number > len(steps) + 1: break
            if change: change(tree)
        show("fits", fits or (synced, len(steps), {name: text and text[:20] for name, text in there.items()}))
      `,
    );
    expect({ kill, phase, victims, lines }).toEqual({ kill, phase, victims, lines: ["fits: True"] });
  }
  await mount.unmount();
});

test("[BUFFER-3] after a node restart another mount waits for a mount's unsent batch, and never sees the older state", async () => {
  const [mount, other] = [await TestMount.mount(node), await TestMount.mount(node)];
  for (let round = 0; round < NODE_KILLS; round++) {
    const directory = `gathered-${round}`;
    await python(mount.path, `os.mkdir("${directory}"); put("${directory}/text", b"old"); put("${directory}/gone")`);
    await allSent(mount);
    await python(
      mount.path,
      py`
        os.chdir("${directory}"); put("text", b"new"); os.unlink("gone"); os.mkdir("made"); os.rename("text", "made/text")
        os.kill(${node.pid}, signal.SIGKILL)
      `,
    );
    // Both mounts connect as soon as they can.
    const found = python(other.path, `os.chdir("${directory}"); show("names", os.listdir()); show("text", get("made/text"))`);
    await node.restart();
    expect(await found).toEqual(["names: ['made']", "text: b'new'"]);
  }
  await Promise.all([mount.unmount(), other.unmount()]);
});

test("a mount that is gone when the node starts blocks others only until its leases expire", async () => {
  const [gone, other] = [await TestMount.mount(node), await TestMount.mount(node)];
  await python(gone.path, `os.mkdir("kept"); put("kept/text", b"sent")`);
  await allSent(gone);
  await node.kill();
  await gone.kill();
  await node.restart();
  expect(await python(other.path, `show("text", get("kept/text")); put("kept/text", b"changed")`)).toEqual(["text: b'sent'"]);
  await other.unmount();
});

test("[BUFFER-2] fsync of a file makes its name and its ancestors durable; other changes are flushed in the background", async () => {
  const mount = await TestMount.mount(node);
  await python(
    mount.path,
    py`
      os.mkdir("alone"); put("alone/first", b"1"); os.makedirs("alone/a/b"); os.rename("alone/first", "alone/a/moved")
      fd = os.open("alone/a/b/f", os.O_CREAT | os.O_WRONLY); os.write(fd, b"synced"); os.fsync(fd)
      os.mkdir("alone/before"); os.fsync(fd)
    `,
  );
  await mount.kill();
  const again = await TestMount.mount(node);
  const look = `show("f", get("alone/a/b/f")); show("moved", get("alone/a/moved"))`;
  expect(await python(again.path, look)).toEqual(["f: b'synced'", "moved: b'1'"]);
  await python(again.path, `put("alone/one", b"1"); put("alone/two", b"2"); os.unlink("alone/one")`);
  await allSent(again);
  await again.kill();
  const last = await TestMount.mount(node);
  expect(await python(last.path, `show("left", sorted(os.listdir("alone")))`)).toEqual(["left: ['a', 'before', 'two']"]);
  await last.unmount();
});

test("[BUFFER-6] a mount that was frozen past its leases, while another mount took its names, saves its files and reports the conflict", async () => {
  declareFault();
  const frozen = await TestMount.mount(node);
  const other = await TestMount.mount(node);
  await python(frozen.path, `os.mkdir("race"); put("race/begin")`);
  let isWon = false;
  for (let round = 0; round < 10 && !isWon; round++) {
    await python(frozen.path, `put("race/${round}", b"mine"); os.kill(${frozen.pid}, signal.SIGSTOP)`);
    // If the first mount was faster, it has already sent the name.
    const [outcome] = await python(
      other.path,
      `do("made", lambda: os.close(os.open("race/${round}", os.O_CREAT | os.O_EXCL | os.O_WRONLY)))`,
    );
    frozen.resume();
    isWon = outcome === "made: ok";
    if (!isWon) expect(outcome).toBe("made: EEXIST");
    const size = isWon ? 0 : 4;
    const wait = py`
      deadline = time.monotonic() + 60
      while os.stat("race/${round}").st_size != ${size} and time.monotonic() < deadline: time.sleep(0.05)
      show("size", os.stat("race/${round}").st_size)
    `;
    expect(await python(frozen.path, wait)).toEqual([`size: ${size}`]);
  }
  expect(isWon).toBe(true);
  expect(frozen.log()).toContain("its content was recovered");
  expect((await exclusiveOf(frozen)).lost).toBeGreaterThan(0);
  const syncs = `for name in ("first", "again"): do(name, lambda: with_fd("race", os.O_RDONLY, os.fsync))`;
  expect(await python(frozen.path, syncs)).toEqual(["first: EIO", "again: ok"]);
  expect(await runOk("sh", ["-c", "cat .kiseki/recovered/0/*/race/*"], { cwd: other.path })).toBe("mine");
  const loss = "1 acknowledged change could not be applied (1 saved under .kiseki/recovered)";
  const status = await run(KISEKI, ["status", frozen.path]);
  expect([status.status, status.stdout]).toEqual([1, expect.stringContaining(loss)]);
  const first = await run(KISEKI, ["umount", frozen.path]);
  expect([first.status, first.stdout, first.stderr]).toEqual([1, "", expect.stringContaining(loss)]);
  const second = await run(KISEKI, ["umount", frozen.path]);
  expect([second.status, second.stdout, second.stderr]).toEqual([0, `${frozen.path}: unmounted\n`, expect.stringContaining(loss)]);
  await other.unmount();
});

test("[BUFFER-5] a frozen mount's late rmdir does not delete a directory in which another mount has created a file", async () => {
  declareFault();
  const [frozen, other] = [await TestMount.mount(node), await TestMount.mount(node)];
  // If the first mount was faster, the directory is already gone.
  for (let round = 0, outcome = ""; outcome !== "put: ok"; round++) {
    expect(round).toBeLessThan(10);
    const directory = `late-${round}/folder`;
    await python(
      frozen.path,
      py`
        os.makedirs("${directory}"); put("${directory}/old"); with_fd("${directory}", os.O_RDONLY, os.fsync)
        os.unlink("${directory}/old"); os.rmdir("${directory}"); os.kill(${frozen.pid}, signal.SIGSTOP)
      `,
    );
    [outcome = ""] = await python(other.path, `do("put", lambda: with_fd("${directory}/new", os.O_CREAT | os.O_WRONLY, os.fsync))`);
    frozen.resume();
    await allSent(frozen);
  }
  expect(await runOk("sh", ["-c", "ls late-*/folder"], { cwd: other.path })).toBe("new\n");
  const syncs = `for name in ("first", "again"): do(name, lambda: with_fd(".", os.O_RDONLY, os.fsync))`;
  expect(await python(frozen.path, syncs)).toEqual(["first: EIO", "again: ok"]);
  for (const mount of [frozen, other]) await mount.unmount();
});

test("[BUFFER-4] the call that exceeds a tenant's limits is refused, and earlier calls are kept", async () => {
  allowWarnings("EDQUOT");
  const tenant = "limited";
  await node.credentials(tenant);
  await runOk(KISEKI, ["tenant", "limit", tenant, "--inodes", "50", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);
  const mount = await TestMount.mount(node, { tenant });
  const made = await python(
    mount.path,
    py`
      os.mkdir("limited"); count = 0
      while True:
          try: os.close(os.open(f"limited/{count}", os.O_CREAT | os.O_WRONLY))
          except OSError as error: show(name_of(error), count); break
          count += 1
    `,
  );
  expect(made).toHaveLength(1);
  expect(made[0]).toStartWith("EDQUOT: ");
  await mount.kill();
  const after = await TestMount.mount(node, { tenant });
  expect(await python(after.path, `show("EDQUOT", len(os.listdir("limited")))`)).toEqual(made);
  await after.unmount();
});

test("[BUFFER-4] limits that are set while a mount batches apply at once, and count the batched changes", async () => {
  allowWarnings("EDQUOT");
  const tenant = "limited-later";
  const mount = await TestMount.mount(node, { tenant });
  await python(mount.path, `os.mkdir("d"); [put(f"d/{i}") for i in range(10)]`);
  const network = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki")];
  const limited = JSON.parse(await runOk(KISEKI, ["tenant", "limit", tenant, "--inodes", "15", "--json", ...network])) as object;
  // The root, the directory and its files.
  expect(limited).toMatchObject({ inodes: 15, used: { inodes: 12 } });
  const outcomes = await python(mount.path, `for i in range(10, 15): do(f"{i}", lambda: os.mkdir(f"d/{i}"))`);
  expect(outcomes).toEqual(["10: ok", "11: ok", "12: ok", "13: EDQUOT", "14: EDQUOT"]);
  await mount.unmount();
});
