/** The real `kiseki csi controller`, for tenant t of a real node. */
import { chmodSync, openSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa, makeIdentity } from "#common/pki/testing/pki.ts";
import { Controller } from "#csi/grpc/csi_pb.ts";
import { ControllerClient } from "#csi/machine-api/client.ts";
import { until } from "../../support/deadline.ts";
import { freePort } from "../../support/free-port.ts";
import { cleanEnvironment, KISEKI, onCleanUp, runOk, type TestNode, tempDirectory } from "../../support/harness.ts";
import { requireInvariants } from "../../support/invariants.ts";
import { type GrpcClient, grpcClient } from "../grpc-client.ts";
import type { ApiServer, Json } from "./api-server.ts";

const issuers = new WeakMap<TestNode, Promise<string>>();

/** The issuer's file, with the mode that it has in a Secret. */
export function issuerFileOf(node: TestNode): Promise<string> {
  const create = async (): Promise<string> => {
    const out = join(tempDirectory("issuer-"), "issuer.json");
    const authority = ["--ca", join(node.dataDir, "pki"), "--credentials", await node.credentials("t")];
    await runOk(KISEKI, ["tenant", "issuer", "t", ...authority, "--label", "k8s", "--out", out]);
    chmodSync(out, 0o440);
    return out;
  };
  if (!issuers.has(node)) issuers.set(node, create());
  return issuers.get(node) as Promise<string>;
}

/** Runs a command as the tenant's administrator. */
export async function asAdmin(node: TestNode, ...args: string[]): Promise<string> {
  return await runOk(KISEKI, [...args, "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
}

/** The lines of such a command with --json. */
export async function adminJson(node: TestNode, ...args: string[]): Promise<Json[]> {
  const lines = (await asAdmin(node, ...args, "--json")).split("\n");
  return lines.filter((line) => line !== "").map((line) => JSON.parse(line));
}

interface ControllerOptions {
  /** With it, the controller also serves machines. */
  readonly api?: ApiServer;
  readonly args?: readonly string[];
  /** Default: the node's. */
  readonly dataAddr?: string;
  readonly podName?: string;
  readonly binary?: string;
}

export class TestController {
  readonly #directory = tempDirectory("controller-");
  readonly caFile = join(this.#directory, "ca.crt");
  readonly csi: GrpcClient<typeof Controller> = grpcClient(Controller, join(this.#directory, "csi.sock"));
  url = "";
  #metricsUrl = "";
  #process!: Bun.Subprocess;

  static async start(
    node: TestNode,
    { api, args = [], dataAddr = node.addr, podName, binary = KISEKI }: ControllerOptions = {},
  ): Promise<TestController> {
    const controller = new TestController();
    const path = (name: string): string => join(controller.#directory, name);
    const [listen, metrics] = [`127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`];
    [controller.url, controller.#metricsUrl] = [`https://${listen}`, `http://${metrics}`];
    await controller.replaceCertificate();
    const tls = ["--tls-cert", path("tls.crt"), "--tls-key", path("tls.key"), "--plugin-account", "kiseki/plugin"];
    const inCluster = api === undefined ? [] : ["--listen", listen, ...tls, "--service-account-dir", api.accountDirectory];
    const storage = ["--data-addr", dataAddr, "--credentials", await issuerFileOf(node)];
    const command = [binary, "csi", "controller", ...storage, "--socket", path("csi.sock"), "--metrics", metrics, ...inCluster, ...args];
    const child = Bun.spawn(command, {
      env: cleanEnvironment({ ...api?.environment, ...(podName === undefined ? {} : { POD_NAME: podName }) }),
      stdio: ["ignore", "ignore", openSync(path("log"), "a")],
    });
    controller.#process = child;
    onCleanUp({
      end: () => controller.stop("SIGKILL").then(() => requireInvariants(controller.log())),
      endNow: () => child.kill("SIGKILL"),
    });
    await until(() => child.exitCode !== null || controller.log().includes("the controller is ready"), "the controller's start");
    if (child.exitCode !== null) throw new Error(controller.log());
    return controller;
  }

  /** With a new CA. */
  async replaceCertificate(): Promise<void> {
    const { ca, cert, key } = await makeIdentity(await makeCa("controller"), { ip: "127.0.0.1", dns: "controller.kiseki.svc" });
    for (const [name, text] of Object.entries({ "ca.crt": ca, "tls.crt": cert, "tls.key": key }))
      writeFileSync(join(this.#directory, name), text);
  }

  /** The client of a node plugin with this token. */
  client(token: string, settings: { caFile?: string; serverName?: string } = {}): ControllerClient {
    const tokenFile = join(this.#directory, crypto.randomUUID());
    writeFileSync(tokenFile, token);
    return new ControllerClient({ url: this.url, caFile: this.caFile, tokenFile, ...settings });
  }

  monitor(path: "/metrics" | "/healthz" | "/readyz"): Promise<Response> {
    return fetch(this.#metricsUrl + path);
  }

  async isLeader(): Promise<boolean> {
    return (await (await this.monitor("/metrics")).text()).includes("\nkiseki_csi_controller_leader 1\n");
  }

  log(): string {
    return readFileSync(join(this.#directory, "log"), "utf8");
  }

  /** Returns the exit status. */
  stop(signal: NodeJS.Signals = "SIGTERM"): Promise<number> {
    this.#process.kill(signal);
    return this.#process.exited;
  }
}
