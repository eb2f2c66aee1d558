// @needs node
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { generateMessages, PROTO_DIRECTORIES } from "./protobuf-messages.ts";

const TIMEOUT_MS = 60_000;

test.each(PROTO_DIRECTORIES)(
  "the generated messages in %s match their .proto files",
  (directory) => {
    const generated = generateMessages(directory);
    expect(generated.size).toBeGreaterThan(0);
    for (const [path, text] of generated)
      expect(readFileSync(path, "utf8"), `${path} is outdated; run: node_modules/.bin/bun scripts/protobuf-messages.ts`).toBe(text);
  },
  TIMEOUT_MS,
);
