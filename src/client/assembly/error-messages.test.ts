import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { CredentialsError } from "#client/crypto/credentials.ts";
import { MountError } from "#client/fuse/setup/mount-error.ts";
import { ConfigError } from "#common/config/config-error.ts";
import { CommandError } from "#common/process/failure.ts";
import { NODE_ERRORS, NodeError, TransportError } from "#common/protocol/errors.ts";
import { failureOf } from "./error-messages.ts";

test.each([
  [new CommandError(4, "no"), 4],
  [new ConfigError("bad"), 2],
  [new CredentialsError("unreadable"), 1],
  [new MountError("not-empty", "not empty"), 1],
  [new MountError("option", "bad option"), 2],
  [new TransportError("unreachable", "no response"), 3],
  [new TransportError("timeout", "too late"), 3],
  [new TransportError("tls", "certificate has expired"), 4],
  [new TransportError("not_authorized", "refused"), 4],
  [new NodeError("not_authorized"), 4],
  [new NodeError("shutting_down"), 3],
  [new NodeError("no_space"), 1],
  [new NodeError("not_found", "no such namespace"), 1],
])("%o has its exit status, and no stack", (error, exitStatus) => {
  const failure = failureOf(error);
  expect(failure.exitStatus).toBe(exitStatus as typeof failure.exitStatus);
  expect(failure.message).toStartWith(error.message);
  expect(failure.stack).toBeUndefined();
});

test("failed cleanups do not hide the error that came before them", () => {
  const cause = new CommandError(4, "no");
  const failing = { [Symbol.dispose]: () => readFileSync("/nonexistent/file") };
  let caught: unknown;
  try {
    using _outer = failing;
    using _inner = failing;
    throw cause;
  } catch (error) {
    caught = error;
  }
  expect(failureOf(caught)).toEqual(failureOf(cause));
});

test("every refusal of a node has a status", () => {
  for (const code of NODE_ERRORS) expect(failureOf(new NodeError(code)).exitStatus).toBeGreaterThan(0);
});

test("an unreachable node is described in words", () => {
  expect(failureOf(new TransportError("unreachable", "10.0.0.1:9100: ECONNREFUSED")).message).toBe(
    "10.0.0.1:9100: connection refused; is the storage node running, and is --data-addr right?",
  );
});

test("a system error is a sentence", () => {
  let caught: unknown;
  try {
    readFileSync("/nonexistent/file");
  } catch (error) {
    caught = error;
  }
  expect(failureOf(caught)).toEqual({ exitStatus: 1, message: "/nonexistent/file: no such file or directory" });
});

test("only unexpected errors show a stack", () => {
  expect(failureOf(new TypeError("undefined is not a function"))).toMatchObject({
    exitStatus: 1,
    stack: expect.stringContaining("TypeError"),
  });
  expect(failureOf("text").message).toBe("internal error: text");
});

test("a file that is too large names the file size limit", () => {
  const error = Object.assign(new Error("EFBIG: file too large, ftruncate"), { code: "EFBIG" });
  expect(failureOf(error).message).toStartWith("file too large, ftruncate; raise the file size limit (ulimit -f)");
});
