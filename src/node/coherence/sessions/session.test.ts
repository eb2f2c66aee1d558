import { expect, mock, test } from "bun:test";
import type { FrameSession } from "#common/transport/rpc-server/frame-server.ts";
import { Session } from "./session.ts";

const INO = 7;

test.each([
  ["a shared", false],
  ["an exclusive", true],
])("a recall of %s lease between hello and the first request is sent once, after that request", async (_kind, keepsLeases) => {
  const call = mock(async (_op: string, _request: object) => ({}));
  const connection = { call } as unknown as FrameSession;
  const session = new Session(new Uint8Array(16), "tenant", () => {});
  session.reconnected(connection);
  const recalled = session.recall("default", [INO], keepsLeases);
  expect(call).not.toHaveBeenCalled();
  session.heard(connection);
  session.heard(connection);
  expect(call.mock.calls.map(([op, request]) => [op, request])).toEqual([["recall", { ns: "default", inos: [INO], keepsLeases }]]);
  await recalled;
});
