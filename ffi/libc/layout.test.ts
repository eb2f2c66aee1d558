import { expect, test } from "bun:test";
import { compiled, expressions } from "../test-layout.ts";
import * as layout from "./layout.ts";

test("layout.ts agrees with glibc's headers for x86_64 and aarch64", async () => {
  const wanted = expressions(layout, { SIGSET_BYTES: "sizeof(sigset_t)" });
  // getrlimit() and setrlimit() get two 64-bit words.
  wanted.set("sizeof(struct rlimit)", 16n).set("offsetof(struct rlimit, rlim_max)", 8n);
  const headers = ["aio", "fcntl", "linux/aio_abi", "signal", "sys/resource", "sys/socket", "sys/timex", "sys/uio", "sys/un"];
  expect(await compiled(headers.map((name) => `#include <${name}.h>`).join("\n"), wanted.keys())).toEqual(wanted);
});
