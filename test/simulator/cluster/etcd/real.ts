/** For tests: a real etcd of one member, and the administration that kiseki's client lacks. */

import { decodeToken, encodeAuthenticate } from "#node/cluster/etcd/codec.ts";
import { callOnce } from "#node/cluster/etcd/grpc.ts";
import { endOfPrefix } from "#node/cluster/etcd/messages.ts";
import { etcdNetwork } from "#node/cluster/etcd/network.ts";
import { startEtcd } from "#node/cluster/testing/etcd.ts";
import { until } from "../../../support/deadline.ts";
import { tempDirectory } from "../../../support/resources.ts";
import { runOk } from "../../../support/run.ts";
import type { EtcdUser } from "./access.ts";
import { ProtoWriter } from "./protobuf.ts";
import { type EtcdVersion, etcdVersion } from "./versions.ts";

const CALL_TIMEOUT_MS = 30_000;
/** From api/authpb/auth.proto. */
const READ_WRITE = 2;

/** A real etcd or the model. */
export interface EtcdUnderTest extends AsyncDisposable {
  readonly url: string;
  /** The first user is root. */
  enableAccessControl(users: readonly EtcdUser[]): Promise<void>;
  expireTokens(): Promise<void>;
}

/** `method`: such as "KV/Range". @throws GrpcError */
export async function callEtcd(url: string, method: string, request: Uint8Array, token = ""): Promise<Uint8Array> {
  const connection = etcdNetwork.connect(url);
  try {
    return await callOnce(connection, { path: `/etcdserverpb.${method}`, request, timeoutMs: CALL_TIMEOUT_MS, token });
  } finally {
    connection.close();
  }
}

export async function setCorruptAlarm(url: string, isActive: boolean): Promise<void> {
  const request = new ProtoWriter().number(1, isActive ? 1 : 2).number(2, 1);
  await callEtcd(url, "Maintenance/Alarm", request.number(3, 2).finish());
}

export async function versionOfBinary(binary = "etcd"): Promise<EtcdVersion> {
  return etcdVersion(/etcd Version: (\S+)/.exec(await runOk(binary, ["--version"]))?.[1] ?? "");
}

export async function startRealEtcd(quotaBytes: number, binary?: string): Promise<EtcdUnderTest> {
  // Fast elections permit leases of 1 s, and cheap hashes keep authentication within its timeout on a loaded machine.
  const options = ["--heartbeat-interval=20", "--election-timeout=200", "--bcrypt-cost=4", `--quota-backend-bytes=${quotaBytes}`];
  const { url, process } = await startEtcd(tempDirectory("etcd-"), options, binary);
  const pair = (first: string, second: string): Uint8Array => new ProtoWriter().bytes(1, first).bytes(2, second).finish();
  const isUp = (): Promise<boolean> => callEtcd(url, "KV/Range", pair("a", "b")).then(Boolean, () => false);
  await until(isUp, "etcd to start");
  let known: readonly EtcdUser[] = [];
  return {
    url,
    async enableAccessControl(users) {
      known = users;
      for (const { user, password, prefix } of users) {
        await callEtcd(url, "Auth/UserAdd", pair(user, password));
        await callEtcd(url, "Auth/RoleAdd", new ProtoWriter().bytes(1, user).finish());
        await callEtcd(url, "Auth/UserGrantRole", pair(user, user));
        if (prefix === null) continue;
        const permission = new ProtoWriter().number(1, READ_WRITE).bytes(2, prefix).bytes(3, endOfPrefix(prefix));
        await callEtcd(url, "Auth/RoleGrantPermission", new ProtoWriter().bytes(1, user).message(2, permission).finish());
      }
      await callEtcd(url, "Auth/AuthEnable", new Uint8Array(0));
    },
    async expireTokens() {
      // Setting a password, even the same one, invalidates the user's tokens.
      for (const { user, password } of known) {
        const token = decodeToken(await callEtcd(url, "Auth/Authenticate", encodeAuthenticate("root", known[0]?.password ?? "")));
        await callEtcd(url, "Auth/UserChangePassword", pair(user, password), token);
      }
    },
    async [Symbol.asyncDispose]() {
      process.kill("SIGKILL");
      await process.exited;
    },
  };
}
