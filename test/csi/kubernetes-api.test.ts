/** The client of the Kubernetes API. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa } from "#common/pki/testing/pki.ts";
import { isConflict, KubernetesApi, SERVICE_ACCOUNT_DIRECTORY } from "#csi/kubernetes/api.ts";
import { cleanUp } from "../support/resources.ts";
import { ApiServer, type Json } from "./support/api-server.ts";

const SECRETS = "/api/v1/namespaces/kiseki/secrets";

let server: ApiServer;
let api: KubernetesApi;

beforeAll(async () => {
  server = await ApiServer.start();
  Object.assign(process.env, server.environment);
  api = KubernetesApi.inCluster(server.accountDirectory);
});
afterAll(cleanUp);

test("it lists in pages, tells absence and conflicts from failures, and follows a new token", async () => {
  const names = [..."abcdefg"];
  for (const name of names) await api.create(SECRETS, { metadata: { name } });
  server.rotateToken();
  const { items } = await api.list<Json>(SECRETS, {}, ({ metadata }) => metadata.name !== "a");
  expect(items.map(({ metadata }) => metadata.name)).toEqual(names.slice(1));
  expect(await api.get(`${SECRETS}/z`)).toBeNull();
  await api.delete(`${SECRETS}/z`, { uid: "none" });
  expect(await api.patch(`${SECRETS}/a`, { metadata: { resourceVersion: "0" } }).catch(isConflict)).toBe(true);
  server.fails = () => true;
  await expect(api.get(`${SECRETS}/z`)).rejects.toMatchObject({ status: 500, message: expect.stringContaining("etcd is down") });
  server.fails = () => false;
});

test("it trusts only the cluster's CA, and names a missing service account", async () => {
  writeFileSync(join(server.accountDirectory, "ca.crt"), (await makeCa("other")).pem);
  await expect(api.get(`${SECRETS}/a`)).rejects.toMatchObject({ status: 0, message: expect.stringContaining("cannot be reached") });
  expect(() => KubernetesApi.inCluster(join(SERVICE_ACCOUNT_DIRECTORY, "absent"))).toThrow("mount the pod's service account token");
});
