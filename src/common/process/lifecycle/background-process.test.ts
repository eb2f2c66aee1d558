import { expect, test } from "bun:test";
import { type Launch, startBackground } from "./background-process.ts";

test("an interrupt before the start is not lost", async () => {
  const launch: Launch = { command: ["/bin/sh", "-c"], argv0: "sh", env: {}, errorFile: null };
  const command = [`while read -r _; do :; done; echo '{"ready":7}'`];
  const start = { launch, command, name: "the shell", config: {}, logFile: null, secrets: new Uint8Array(), interrupted: "interrupted" };
  expect(await startBackground(start, new AbortController().signal)).toMatchObject({ response: 7 });
  await expect(startBackground(start, AbortSignal.abort())).rejects.toThrow("interrupted");
});
