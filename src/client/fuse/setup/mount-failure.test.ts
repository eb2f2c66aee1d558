import { expect, test } from "bun:test";
import { mountFailure } from "./mount-failure.ts";

test.each([
  ["fuse: mount failed: Permission denied", "--security-opt apparmor=unconfined"],
  ["fusermount3: mount failed: Permission denied", "/etc/apparmor.d/local/fusermount3"],
])("[CONTAINER-5] %s: the remedy is %s", (complaint, remedy) => {
  const { kind, message } = mountFailure("/data", [complaint]);
  expect(kind).toBe("permission");
  expect(message).toContain(`(${complaint})`);
  expect(message).toContain(remedy);
});
