import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { MIB } from "#common/protocol/limits.ts";
import { VERSION } from "#common/version.ts";
import { framed, grpcClient, rawCall } from "#test/csi/grpc-client.ts";
import { Identity, Node } from "./csi_pb.ts";
import { DRIVER_NAME, identityRoutes } from "./identity.ts";
import { type GrpcServer, type Handlers, routesOf, serveGrpc } from "./server.ts";
import { Code, required, StatusError } from "./status.ts";

let directory: string;
let socket: string;
let logged: string[];
let calls: string[];
const servers: GrpcServer[] = [];
const note = (fields: object, message: string): void => void logged.push(`${JSON.stringify(fields)} ${message}`);
const log = { debug: note, info: note, warn: note, error: note };

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), "grpc-"));
  // Longer than a socket's address can be.
  socket = join(directory, "d".repeat(120), "csi.sock");
  [logged, calls] = [[], []];
});

afterEach(async () => {
  for (const server of servers.splice(0)) await server.close();
  rmSync(directory, { recursive: true });
});

async function serve(handlers: Handlers<typeof Node>): Promise<GrpcServer> {
  const routes = [...identityRoutes(), ...routesOf(Node, handlers)];
  const server = await serveGrpc(socket, routes, log, (method, code) => calls.push(`${method} ${code}`));
  servers.push(server);
  return server;
}

test("the Identity service names the driver, on a socket that others cannot use", async () => {
  await serve({});
  const identity = grpcClient(Identity, socket);
  expect(await identity.getPluginInfo()).toMatchObject({ name: DRIVER_NAME, vendorVersion: VERSION });
  expect((await identity.probe()).ready?.value).toBe(true);
  expect((await identity.getPluginCapabilities()).capabilities).toHaveLength(2);
  expect(calls).toEqual(["GetPluginInfo 0", "Probe 0", "GetPluginCapabilities 0"]);
  expect(statSync(socket).mode & 0o007).toBe(0);
});

test.each([
  [new StatusError(Code.notFound, "no volume 記録 at 100%\n"), Code.notFound, "no volume 記録 at 100%\n"],
  [new StatusError(Code.internal, `x${"😀".repeat(9_000)}`), Code.internal, `x${"😀".repeat(511)}\ufffd`],
  [new CommandError(ExitStatus.usage, "unknown option"), Code.invalidArgument, "unknown option"],
  [new CommandError(ExitStatus.unreachable, "no node"), Code.unavailable, "no node"],
  [new CommandError(ExitStatus.notAuthorized, "revoked"), Code.permissionDenied, "revoked"],
  [new CommandError(ExitStatus.failure, "s3://id:word@host"), Code.internal, "s3://id:***@host"],
])("an error reaches the caller with its code and message, and the request is not logged (%#)", async (error, code, message) => {
  await serve({ nodeStageVolume: () => Promise.reject(error) });
  await expect(grpcClient(Node, socket).nodeStageVolume({ secrets: { key: "sesame" } })).rejects.toMatchObject({ code, message });
  expect(logged).toHaveLength(1);
  expect(logged[0]).not.toContain("sesame");
});

test("invalid requests are refused, and the server continues", async () => {
  await serve({ nodeUnstageVolume: ({ volumeId }) => required(volumeId, "volume_id") && {} });
  const codeOf = (body: Uint8Array, method = "NodeUnstageVolume") =>
    rawCall(socket, `/csi.v1.Node/${method}`, body).catch(({ code }) => code);
  expect(await codeOf(framed(Buffer.of()))).toBe(Code.invalidArgument);
  expect(await codeOf(Buffer.of())).toBe(Code.invalidArgument);
  expect(await codeOf(Buffer.of(0, 0, 0, 0, 9, 1))).toBe(Code.invalidArgument);
  expect(await codeOf(framed(Buffer.of(0x0a, 0x7f)))).toBe(Code.invalidArgument);
  expect(await codeOf(Buffer.of(1, 0, 0, 0, 0))).toBe(Code.unimplemented);
  expect(await codeOf(framed(Buffer.alloc(4 * MIB + 1)))).toBe(Code.resourceExhausted);
  expect(await codeOf(framed(Buffer.of()), "NodeGetInfo")).toBe(Code.unimplemented);
  await grpcClient(Node, socket).nodeUnstageVolume({ volumeId: "v".repeat(MIB) });
});

test("a handler learns that its caller has given up, and may still finish", async () => {
  const caller = new AbortController();
  const server = await serve({
    nodeStageVolume: async (_, signal) => {
      caller.abort();
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
      return {};
    },
  });
  await expect(grpcClient(Node, socket).nodeStageVolume({}, caller.signal)).rejects.toMatchObject({ code: Code.canceled });
  await server.close();
  expect(calls).toEqual(["NodeStageVolume 0"]);
});

test("a second server takes the socket, and the first finishes its call and leaves the socket alone", async () => {
  const [begun, released] = [Promise.withResolvers<void>(), Promise.withResolvers<{ nodeId: string }>()];
  const first = await serve({
    nodeGetInfo: () => {
      begun.resolve();
      return released.promise;
    },
  });
  const slow = grpcClient(Node, socket).nodeGetInfo();
  await begun.promise;
  const second = await serve({ nodeGetInfo: () => ({ nodeId: "second" }) });
  expect([first.hasSocket, second.hasSocket]).toEqual([false, true]);
  const closed = first.close();
  released.resolve({ nodeId: "first" });
  await closed;
  expect((await slow).nodeId).toBe("first");
  expect((await grpcClient(Node, socket).nodeGetInfo()).nodeId).toBe("second");
  await second.close();
  expect(existsSync(socket)).toBe(false);
});

test("a file that is no socket is not replaced", async () => {
  socket = join(directory, "notes");
  writeFileSync(socket, "mine");
  await expect(serve({})).rejects.toThrow(`cannot listen on ${socket}: it exists and is not a socket`);
  expect([readdirSync(directory), readFileSync(socket, "utf8")]).toEqual([["notes"], "mine"]);
});
