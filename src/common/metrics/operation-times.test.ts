import { expect, test } from "bun:test";
import { OperationTimes } from "./operation-times.ts";

test("operations are counted separately, with errors and bytes; unused operations are omitted", () => {
  const times = new OperationTimes<"read" | "write" | "never">();
  times.of("read").ended(0.5, null, 4096);
  times.of("read").ended(2, "EIO");
  times.of("read").ended(2, "EIO");
  times.of("write").ended(1, "ENOSPC");
  times.of("never");
  const { read, write, ...others } = times.snapshot();
  expect(read).toMatchObject({ errors: { EIO: 2 }, bytes: 4096, latency: { count: 3, sumSeconds: 0.0045 } });
  expect(write).toMatchObject({ errors: { ENOSPC: 1 }, bytes: 0, latency: { count: 1 } });
  expect(others).toEqual({});
});
