/** A plugin without mounts, in process. test/csi/survival.test.ts has those with mounts. */
import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { grpcClient } from "#test/csi/grpc-client.ts";
import { until } from "#test/support/deadline.ts";
import { Identity } from "../grpc/csi_pb.ts";
import { Registration } from "../grpc/registration_pb.ts";
import { Survival } from "./survival.ts";

const kubeletDirectory = mkdtempSync(join(tmpdir(), "kubelet-"));
afterAll(() => rmSync(kubeletDirectory, { recursive: true }));

test("[HOLDER-4] a plugin is ready once the kubelet accepts it, restores a deleted socket, and removes its sockets at the end", async () => {
  const [readyFile, socket] = [join(kubeletDirectory, "ready"), join(kubeletDirectory, "plugins_registry/kiseki.csi-reg.sock")];
  writeFileSync(readyFile, "of the container's last start");
  const errors: object[] = [];
  const log = { debug: () => {}, info: () => {}, warn: () => {}, error: (fields: object) => void errors.push(fields) };
  const survival = new Survival({ kubeletDirectory, holderSocket: join(kubeletDirectory, "none"), stopTimeoutMs: 60_000, readyFile, log });
  const stop = new AbortController();
  const running = survival.run([], stop.signal);
  await until(() => existsSync(socket));
  const registration = grpcClient(Registration, socket);
  const { endpoint } = await registration.getInfo();
  await registration.notifyRegistrationStatus({ error: "no Node object" });
  expect([existsSync(readyFile), (await grpcClient(Identity, endpoint).probe()).ready?.value]).toEqual([false, false]);
  await registration.notifyRegistrationStatus({ pluginRegistered: true });
  await until(() => existsSync(readyFile));
  rmSync(socket);
  await until(() => existsSync(socket));
  expect((await grpcClient(Identity, endpoint).probe()).ready?.value).toBe(true);
  expect(await survival.revive(join(kubeletDirectory, "never"))).toBe(false);
  stop.abort();
  await running;
  expect([existsSync(socket), existsSync(endpoint), errors]).toEqual([false, false, [{ why: "no Node object" }]]);
});

test("a new plugin is the active one before it takes a socket, so the old one does not take it back", async () => {
  const own = join(kubeletDirectory, "update");
  const log = { debug: () => {}, info: () => {}, warn: () => {}, error: () => {} };
  const survival = new Survival({ kubeletDirectory: own, holderSocket: null, stopTimeoutMs: 60_000, readyFile: null, log });
  const stop = new AbortController();
  const running = survival.run([], stop.signal);
  const atStart = ["active.json", "csi.sock"].filter((name) => existsSync(join(own, "plugins/kiseki.csi", name)));
  stop.abort();
  await running;
  expect(atStart).toEqual(["active.json"]);
});
