/** A node that stalls hears no heartbeats, although its mounts are healthy. */
import { afterAll, expect, test } from "bun:test";
import { LEASE_MS } from "#common/protocol/limits.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";

afterAll(cleanUp);

test("[SHARE-14] a mount keeps its ranges while the node stalls for longer than a lease", async () => {
  const node = await TestNode.start();
  const [here, there] = [await TestMount.mount(node), await TestMount.mount(node)];
  const readDuringStall = py`
    import os, signal, threading
    with open("${here.path}/f", "wb") as file: file.write(b"old" * 5000)
    writer, reader = os.open("${here.path}/f", os.O_RDWR), os.open("${there.path}/f", os.O_RDWR)
    os.pwrite(writer, b"new", 0)
    os.kill(${node.pid}, signal.SIGSTOP)
    threading.Timer(${LEASE_MS / 1_000 + 1}, os.kill, (${node.pid}, signal.SIGCONT)).start()
    print(os.pread(reader, 3, 0).decode())
    os.pwrite(reader, b"far", 9000); os.fsync(reader); os.fsync(writer)
  `;
  expect(await runOk("python3", ["-c", readDuringStall])).toBe("new\n");
  expect(node.log().match(/.*cut off.*/g)).toBeNull();
});
