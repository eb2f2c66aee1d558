/**
 * Heavily fragmented files: 512 bytes in every KiB. A 64 MiB region then has more extents than a record may hold, so the client joins
 * them (src/client/fs/write/defragment.ts). The reference model is a byte array.
 */
import { expect, test } from "bun:test";
import { mkdirSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { declareFault, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { PosixLab, py } from "../support/posix/posix.ts";

const TIMEOUT_MS = 120_000;

/** The minimum allowed. It is too small for the defragmented data of one region. */
const LITTLE_MEMORY = ["--cache-l1-max", "16M"];

const lab = new PosixLab({ mount: { args: LITTLE_MEMORY } });

/** The writes and their expected result. Each process rebuilds the model, which depends only on `rounds`. */
const MODEL = py`
  import random
  KIB, MIB = 1 << 10, 1 << 20
  SIZE, PIECE, STEP = 24 * MIB, 512, KIB
  OVERWRITES = ${IS_LONG ? 6_000 : 2_000}
  DATA = pattern(MIB)
  def rounds():
      """Lists of (offset, length, where in DATA); each list ends with an fsync."""
      dice = random.Random(11)
      places = list(range(0, SIZE, STEP)); dice.shuffle(places)
      quarter = len(places) // 4
      for i in range(4): yield [(at, PIECE, at % (MIB - PIECE)) for at in places[i * quarter:(i + 1) * quarter]]
      for i in range(2):
          lengths = [dice.choice([1, 100, PIECE, 700, 5_000]) for _ in range(OVERWRITES)]
          yield [(dice.randrange(SIZE - 5_000), length, dice.randrange(MIB - 5_000)) for length in lengths]
  def model():
      expected = bytearray()
      for round in rounds():
          for at, length, source in round:
              if len(expected) < at + length: expected.extend(bytes(at + length - len(expected)))
              expected[at:at + length] = DATA[source:source + length]
      return bytes(expected)
  def check(path):
      expected, found = model(), get(path)
      show("size", len(found) == len(expected))
      show("first difference", next((i for i in range(0, len(expected), KIB) if found[i:i + KIB] != expected[i:i + KIB]), None))
      show("allocated", "right" if len(expected) // 2 <= blocks(path) * KIB <= len(expected) + MIB else f"{blocks(path)} KiB")
`;

const RIGHT = ["size: True", "first difference: None", "allocated: right"];

lab.prints(
  "one region holds 140,000 pieces with holes between them, more than its record could list",
  py`
    PIECE, STEP, COUNT = 6, 470, 140_000
    fd = os.open("f", os.O_WRONLY | os.O_CREAT, 0o644)
    for i in range(COUNT): os.pwrite(fd, b"%06d" % i, i * STEP)
    do("fsync", os.fsync, fd); os.close(fd)
    data = get("f"); show("size", len(data) == (COUNT - 1) * STEP + PIECE)
    show("wrong", [i for i in range(COUNT) if data[i * STEP:(i + 1) * STEP].rstrip(b"\0") != b"%06d" % i][:5])
  `,
  ["fsync: ok", "size: True", "wrong: []"],
);

test(
  "a log that is synced after each line is stored as one piece",
  async () => {
    const write = py`
      fd = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
      for i in range(300): os.write(fd, b"line %d\n" % i); os.fsync(fd)
      os.close(fd)
    `;
    await lab.python(lab.mount.path, write);
    const { stdout } = await run(KISEKI, ["info", `${lab.mount.path}/log`]);
    expect(stdout).toContain("; 1 fragment, 1 region");
  },
  TIMEOUT_MS,
);

test(
  "a log that is synced after each 20 KB does not accumulate a piece for each sync",
  async () => {
    const write = py`
      data = pattern(120 * 20_000); fd = os.open("grown", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
      for i in range(120): os.write(fd, data[i * 20_000:(i + 1) * 20_000]); os.fsync(fd)
      os.close(fd)
    `;
    await lab.python(lab.mount.path, write);
    const { stdout } = await run(KISEKI, ["info", `${lab.mount.path}/grown`]);
    // Without merging there would be 60.
    expect(Number(/; (\d+) fragments/.exec(stdout)?.[1])).toBeLessThan(25);
    await lab.remount();
    expect(await lab.python(lab.mount.path, py`show("same", get("grown") == pattern(120 * 20_000))`)).toEqual(["same: True"]);
  },
  TIMEOUT_MS,
);

/** 17 appends. The last one follows 16 small chunks, which would be merged into one. */
const APPEND = py`
  def append(first, end):
      fd = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
      for i in range(first, end): os.write(fd, pattern(40_960, i)); os.fsync(fd)
      os.close(fd); show("size", os.stat("log").st_size)
`;

test(
  "a log with a lost chunk still takes appends, and the rest of it is readable",
  async () => {
    declareFault();
    await using node = await TestNode.start();
    const first = await TestMount.mount(node);
    expect(await lab.python(first.path, `${APPEND}\nappend(0, 16)`)).toEqual(["size: 655360"]);
    await first.unmount();
    const chunks = join(node.dataDir, "tenants/t/chunks");
    const [lost = ""] = readdirSync(chunks).flatMap((directory) =>
      readdirSync(join(chunks, directory)).map((name) => join(chunks, directory, name)),
    );
    rmSync(lost);
    await using second = await TestMount.mount(node);
    const look = py`
      append(16, 19); fd = os.open("log", os.O_RDONLY); wrong = 0
      for i in range(19):
          try: show(f"piece {i}", "right") if os.pread(fd, 40_960, i * 40_960) == pattern(40_960, i) else show(f"piece {i}", "wrong")
          except OSError: wrong += 1
      show("lost", wrong)
    `;
    const lines = await lab.python(second.path, `${APPEND}\n${look}`);
    expect(lines.filter((line) => !line.endsWith("right"))).toEqual(["size: 778240", "lost: 1"]);
  },
  TIMEOUT_MS,
);

test(
  "[WRITE-5] if a lost chunk prevents merging pieces, fsync fails with EIO, and the buffered writes are stored once the chunk is back",
  async () => {
    declareFault();
    await using node = await TestNode.start();
    const write = (first: number, end: number) => py`
      fd = os.open("f", os.O_RDWR | os.O_CREAT, 0o644)
      for i in range(${first}, ${end}): os.pwrite(fd, b"%06d" % i, i * 470)
    `;
    const first = await TestMount.mount(node);
    expect(await lab.python(first.path, `${write(0, 15_000)}\ndo("fsync", os.fsync, fd)`)).toEqual(["fsync: ok"]);
    await first.unmount();
    const chunks = join(node.dataDir, "tenants/t/chunks");
    renameSync(chunks, `${chunks}.away`);
    mkdirSync(chunks);
    await using second = await TestMount.mount(node);
    expect(await lab.python(second.path, `${write(15_000, 22_000)}\ndo("fsync", os.fsync, fd)`)).toEqual(["fsync: EIO"]);
    // By then the mount has also attempted a background flush.
    await until(() => second.log().includes("flushing in the background failed"), "a background flush to fail", TIMEOUT_MS);
    rmSync(chunks, { recursive: true });
    renameSync(`${chunks}.away`, chunks);
    expect(await lab.python(second.path, py`fd = os.open("f", os.O_RDWR); do("fsync", os.fsync, fd)`)).toEqual(["fsync: ok"]);
    await second.unmount();
    await using third = await TestMount.mount(node);
    const look = py`
      data = get("f"); show("wrong", [i for i in range(22_000) if data[i * 470:i * 470 + 6] != b"%06d" % i][:5])
    `;
    expect(await lab.python(third.path, look)).toEqual(["wrong: []"]);
  },
  TIMEOUT_MS,
);

test(
  "[NODE-7] in a tenant near its limit, every log line that write(2) accepted becomes durable",
  async () => {
    await using node = await TestNode.start();
    await node.credentials("t");
    await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "1250K", "--data-addr", node.addr, "--ca", join(node.dataDir, "pki")]);
    await using mount = await TestMount.mount(node);
    const fill = py`
      fd = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
      for i in range(40):
          try: os.write(fd, os.urandom(40_000))
          except OSError as error: show("write", errno.errorcode[error.errno]); break
          os.fsync(fd)
      os.close(fd); show("more than 16", i > 16)
    `;
    expect(await lab.python(mount.path, fill)).toEqual(["write: EDQUOT", "more than 16: True"]);
  },
  TIMEOUT_MS,
);

test(
  "[SHARE-3] two mounts that write their pieces into each other's holes keep all of them",
  async () => {
    await using other = await TestMount.mount(lab.node, { args: LITTLE_MEMORY });
    await lab.python(lab.mount.path, `put("shared", b"")`);
    // Concurrent writes are expensive, so they start at 16,000 pieces. The limit of 20,000 is crossed halfway through them.
    const [places, placesInTurn, placesPerSync] = IS_LONG ? [24_576, 0, 5_000] : [12_288, 8_000, 1_500];
    /** The lengths leave holes. The second mount's pieces start where the first mount's pieces end. */
    const write = (who: number, first: number, end: number) => py`
      import random
      places = list(range(0, ${places} * 512, 512)); random.Random(${who}).shuffle(places)
      fd = os.open("shared", os.O_WRONLY)
      for i, at in enumerate(places[${first}:${end}], 1):
          os.pwrite(fd, b"${"AB"[who] as string}" * 200, at + ${who} * 250)
          if i % ${placesPerSync} == 0: os.fsync(fd)
      os.fsync(fd); os.close(fd)
    `;
    for (const [who, { path }] of [lab.mount, other].entries()) await lab.python(path, write(who, 0, placesInTurn));
    await Promise.all([lab.mount, other].map(({ path }, who) => lab.python(path, write(who, placesInTurn, places))));
    const look = py`
      data = get("shared"); expected = b"A" * 200 + bytes(50) + b"B" * 200 + bytes(62)
      show("wrong", [at for at in range(0, ${places} * 512, 512) if data[at:at + 512].ljust(512, b"\0") != expected][:5])
    `;
    for (const { path } of [lab.mount, other]) expect(await lab.python(path, look)).toEqual(["wrong: []"]);
    await other.unmount();
  },
  TIMEOUT_MS,
);

test(
  "24,576 pieces and random overwrites over several fsyncs match a model, also after a remount, and leave no corruption",
  async () => {
    const write = py`
      fd = os.open("f", os.O_WRONLY | os.O_CREAT, 0o644)
      for round in rounds():
          for at, length, source in round: os.pwrite(fd, DATA[source:source + length], at)
          os.fsync(fd)
      check("f")
      os.close(fd)
    `;
    const cwd = () => lab.mount.path;
    expect(await lab.python(cwd(), `${MODEL}\n${write}`, TIMEOUT_MS)).toEqual(RIGHT);
    await lab.remount();
    expect(await lab.python(cwd(), `${MODEL}\ncheck("f")`, TIMEOUT_MS)).toEqual(RIGHT);
    await lab.mount.unmount();
    await lab.node.stop();
    const { status, stdout } = await run(KISEKI, ["serve", "--data-dir", lab.node.dataDir, "--verify"]);
    expect({ status, stdout }).toEqual({ status: 0, stdout: expect.stringContaining(" 0 damages") });
  },
  3 * TIMEOUT_MS,
);
