import { afterEach, beforeEach, expect, test } from "bun:test";
import { createLogger } from "#common/log.ts";
import { close, isReadable, read, seqpacketPair, write } from "#ffi/libc/libc.ts";
import { FUSE_INTERRUPT, FUSE_READ, fuse_in_header } from "#ffi/libfuse3/kernel.ts";
import { until } from "#test/support/deadline.ts";
import { RequestWatch } from "../loop/request-watch.ts";
import { KnownInodes } from "../wire/known-inodes.ts";
import { BODY, RequestReader } from "../wire/requests.ts";
import { ReaderThreads } from "./reader-threads.ts";

const [INTACT, DEADLY, HANGING, CORRUPT] = [3, 4, 5, 6];
const request = new RequestReader();
const known = new KnownInodes();
const span = new Float64Array(new ArrayBuffer(16));
let [device, kernel] = [0, 0];
let disk: Int32Array;
let queue: Uint8Array[];
let threads: ReaderThreads;
let changeDatasets: () => void;

/** A request whose id is its inode's number. As an INTERRUPT, it names that id. */
function requestFor(ino: number, opcode = FUSE_READ): Uint8Array {
  const words = new Uint32Array(20);
  words.set([words.byteLength, opcode]);
  for (const at of [fuse_in_header.unique, fuse_in_header.nodeid, BODY]) words[at / 4] = ino;
  return new Uint8Array(words.buffer);
}

/** Acts as the main thread until the condition holds, and lets the readers serve whenever they can. */
const serveUntil = (condition: () => boolean): Promise<unknown> =>
  until(() => {
    threads.poll();
    request.memory.bytes.set(requestFor(INTACT));
    threads.considerServing();
    return condition();
  });

async function expectOnlyReplyTo(ino: number): Promise<void> {
  write(kernel, requestFor(ino));
  await serveUntil(() => isReadable(kernel));
  read(kernel, request.memory.address, request.memory.length);
  expect([request.unique, isReadable(kernel)]).toEqual([ino, false]);
}

beforeEach(() => {
  [device, kernel] = seqpacketPair();
  disk = new Int32Array(new SharedArrayBuffer(4));
  queue = [];
  threads = new ReaderThreads({
    source: {
      threadCount: 2,
      isReadable: true,
      spawn(link) {
        const worker = new Worker(new URL("testing/faulty-reader.ts", import.meta.url));
        worker.postMessage([link, disk]);
        return worker;
      },
      suits: () => true,
      noteRead: () => true,
      watch(onChange) {
        changeDatasets = onChange;
      },
    },
    session: { device, knownInodes: known.share(), rootIno: 1, owner: { uid: null, gid: null }, skipsOpen: true, squashesRoot: false },
    request,
    queue,
    span,
    watch: new RequestWatch(),
    log: createLogger("fatal"),
    hasBacklog: () => true,
  });
});

afterEach(() => {
  threads.close();
  for (const fd of [device, kernel]) close(fd);
});

test.each([
  ["dies", DEADLY],
  ["fails", CORRUPT],
])("the main thread gets the request in which a reader %s, and readers serve the next", async (_, ino) => {
  write(kernel, requestFor(ino));
  await serveUntil(() => queue.length > 0);
  await expectOnlyReplyTo(INTACT);
  expect(queue).toEqual([requestFor(ino)]);
});

test.each([
  ["waits too long", () => {}],
  ["loses its datasets", () => changeDatasets()],
])("a reader that %s gives up its request, and does not reply when its disk responds", async (_, disturb) => {
  write(kernel, requestFor(HANGING));
  await serveUntil(() => disk[0] === 1);
  disturb();
  await serveUntil(() => queue.length > 0 && !threads.isSettling);
  expect(threads.inputFd).toBeNull();
  Atomics.store(disk, 0, 0);
  Atomics.notify(disk, 0);
  await expectOnlyReplyTo(INTACT);
  expect(queue).toEqual([requestFor(HANGING)]);
});

test("an INTERRUPT that has overtaken its request is repeated after it", () => {
  for (const arrived of [requestFor(HANGING, FUSE_INTERRUPT), requestFor(INTACT), requestFor(HANGING)]) {
    expect(queue).toEqual([]);
    request.memory.bytes.set(arrived);
    threads.orderInterrupts();
  }
  expect(queue).toEqual([requestFor(HANGING, FUSE_INTERRUPT)]);
});
