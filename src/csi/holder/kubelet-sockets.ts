/** The node plugin's two sockets: the one with its services, and the one by which the kubelet discovers it. */
import { join } from "node:path";
import type { Logger } from "#common/log.ts";
import { DRIVER_NAME } from "../grpc/identity.ts";
import { Registration } from "../grpc/registration_pb.ts";
import { type CallListener, type GrpcServer, type Route, routesOf, serveGrpc } from "../grpc/server.ts";

/** The kubelet asks only for the major version. */
const CSI_VERSION = "1.0.0";

export function pluginDirectory(kubeletDirectory: string): string {
  return join(kubeletDirectory, "plugins", DRIVER_NAME);
}

export class KubeletSockets {
  readonly #kubeletDirectory: string;
  readonly #routes: readonly Route[];
  readonly #log: Logger;
  readonly #onCall: CallListener | undefined;
  /** The registration comes first, so that the kubelet forgets the plugin before its services end. */
  #servers: GrpcServer[] = [];
  /** Earlier servers, which finish their calls. */
  #closing: Promise<unknown> = Promise.resolve();
  isRegistered = false;

  constructor(kubeletDirectory: string, routes: readonly Route[], log: Logger, onCall?: CallListener) {
    this.#kubeletDirectory = kubeletDirectory;
    this.#routes = routes;
    this.#log = log;
    this.#onCall = onCall;
  }

  /** Takes the sockets, unless it has them. The kubelet connects for each call, and registers each new socket. @throws CommandError */
  async take(): Promise<void> {
    if (this.#servers.length > 0 && this.#servers.every((server) => server.hasSocket)) return;
    const former = this.#servers;
    const endpoint = join(pluginDirectory(this.#kubeletDirectory), "csi.sock");
    const registry = join(this.#kubeletDirectory, "plugins_registry", `${DRIVER_NAME}-reg.sock`);
    const services = await serveGrpc(endpoint, this.#routes, this.#log, this.#onCall);
    try {
      this.#servers = [await serveGrpc(registry, this.#registration(endpoint), this.#log), services];
    } catch (error) {
      await services.close();
      throw error;
    }
    this.#retire(former);
  }

  #registration(endpoint: string): Route[] {
    return routesOf(Registration, {
      getInfo: () => ({ type: "CSIPlugin", name: DRIVER_NAME, endpoint, supportedVersions: [CSI_VERSION] }),
      notifyRegistrationStatus: ({ pluginRegistered, error }) => {
        this.isRegistered = pluginRegistered;
        if (pluginRegistered) this.#log.info({ endpoint }, "registered with the kubelet");
        else this.#log.error({ why: error }, "the kubelet has refused the plugin, and will ask again; see the kubelet's log");
        return {};
      },
    });
  }

  #retire(servers: readonly GrpcServer[]): void {
    this.#closing = Promise.all([this.#closing, ...servers.map((server) => server.close())]);
  }

  /** Removes the sockets unless another plugin has taken them. Resolves when no call is in progress. */
  async close(): Promise<void> {
    this.#retire(this.#servers.splice(0));
    await this.#closing;
  }
}
