/**
 * A small client of the Kubernetes API, for a process in a pod, and the entry to src/csi/kubernetes.
 *
 *   objects.ts   the fields that the driver reads
 *   follow.ts    list and watch
 *   leader.ts    leader election
 *   events.ts    the lines that `kubectl describe` shows
 *   quantity.ts  sizes such as 10Gi
 */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { pushAll } from "#common/arrays.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { formatAddress } from "#common/protocol/address.ts";

export const SERVICE_ACCOUNT_DIRECTORY = "/var/run/secrets/kubernetes.io/serviceaccount";

const REQUEST_TIMEOUT_MS = 20_000;
/** Objects in one response, as kubectl asks for. */
const PAGE_OBJECTS = 500;
/** The API server's flow control refuses a request before it has any effect, and says when to repeat it. */
const THROTTLED = 429;
const THROTTLED_TRIES_MAX = 4;
const THROTTLED_PAUSE_MAX_SECONDS = 5;

export class ApiError extends CommandError {
  /** The HTTP status; 0: there was no response. */
  readonly status: number;

  constructor(status: number, message: string, options?: { cause?: unknown }) {
    const isAway = status === 0 || status === THROTTLED || status >= 500;
    super(isAway ? ExitStatus.unreachable : ExitStatus.failure, message, options);
    this.status = status;
  }

  /** The object exists already, or has changed since it was read. */
  get isConflict(): boolean {
    return this.status === 409;
  }
}

export function isConflict(error: unknown): boolean {
  return error instanceof ApiError && error.isConflict;
}

type Query = Readonly<Record<string, string>>;

interface Page<T> {
  readonly metadata: { readonly resourceVersion: string; readonly continue?: string };
  readonly items: T[] | null;
}

/** Every method throws ApiError. Reads are consistent: none comes from a cache. */
export class KubernetesApi {
  /** The Kubernetes namespace of this pod. */
  readonly namespace: string;
  readonly #server: string;
  readonly #directory: string;

  /** `directory` has the service account's token, ca.crt and namespace. @throws CommandError */
  static inCluster(directory: string): KubernetesApi {
    const { KUBERNETES_SERVICE_HOST: host = "", KUBERNETES_SERVICE_PORT: port = "" } = process.env;
    if (host === "" || !/^\d+$/.test(port))
      throw usageError("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set; run this in a pod");
    return new KubernetesApi(`https://${formatAddress({ host, port: Number(port) })}`, directory);
  }

  /** @throws CommandError */
  constructor(server: string, directory: string) {
    this.#server = server;
    this.#directory = directory;
    this.namespace = this.#read("namespace");
  }

  /** The object at `path`, or null if it does not exist. */
  async get<T>(path: string): Promise<T | null> {
    return await this.#call<T>("GET", path).catch(nullIfAbsent);
  }

  /** The objects that `isWanted` accepts, and the version from which a watch continues. */
  async list<T>(path: string, query: Query = {}, isWanted = (_: T): boolean => true): Promise<{ items: T[]; resourceVersion: string }> {
    const items: T[] = [];
    for (let next: Query = {}; ;) {
      const page = await this.#call<Page<T>>("GET", `${path}?${new URLSearchParams({ ...query, limit: `${PAGE_OBJECTS}`, ...next })}`);
      pushAll(items, (page.items ?? []).filter(isWanted));
      const { resourceVersion, continue: token = "" } = page.metadata;
      if (token === "") return { items, resourceVersion };
      next = { continue: token };
    }
  }

  create<T>(collection: string, object: object): Promise<T> {
    return this.#call("POST", collection, object);
  }

  replace<T>(path: string, object: object): Promise<T> {
    return this.#call("PUT", path, object);
  }

  /** A JSON merge patch (RFC 7386). With metadata.resourceVersion it is conditional. */
  patch<T>(path: string, change: object): Promise<T> {
    return this.#call("PATCH", path, change);
  }

  /** Succeeds if the object does not exist. */
  async delete(path: string, preconditions: { readonly uid: string }): Promise<void> {
    await this.#call("DELETE", path, { apiVersion: "v1", kind: "DeleteOptions", preconditions }).catch(nullIfAbsent);
  }

  /** Yields each line of a response, parsed, until the server ends it. */
  async *stream<T>(path: string, query: Query, signal: AbortSignal): AsyncGenerator<T> {
    const { body } = await this.#send("GET", `${path}?${new URLSearchParams(query)}`, undefined, signal);
    const decoder = new TextDecoder();
    let rest = "";
    try {
      for await (const bytes of body ?? []) {
        const lines = (rest + decoder.decode(bytes, { stream: true })).split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) yield JSON.parse(line) as T;
      }
    } catch (error) {
      throw this.#unreachable(error);
    }
  }

  async #call<T>(method: string, path: string, object?: object): Promise<T> {
    const response = await this.#send(method, path, object, AbortSignal.timeout(REQUEST_TIMEOUT_MS));
    return (await response.json().catch((error: unknown) => Promise.reject(this.#unreachable(error)))) as T;
  }

  async #send(method: string, path: string, object: object | undefined, signal: AbortSignal): Promise<Response> {
    for (let tries = 1; ; tries++) {
      // The kubelet replaces the token before it expires, and the CA when the cluster rotates it.
      const response = await fetch(this.#server + path, {
        method,
        headers: {
          authorization: `Bearer ${this.#read("token")}`,
          accept: "application/json",
          "content-type": method === "PATCH" ? "application/merge-patch+json" : "application/json",
        },
        body: object === undefined ? null : JSON.stringify(object),
        tls: { ca: this.#read("ca.crt") },
        redirect: "error",
        signal,
      }).catch((error: unknown) => Promise.reject(this.#unreachable(error)));
      if (response.ok) return response;
      const error = await refusalOf(response, `${method} ${path.replace(/\?.*/, "")}`);
      if (response.status !== THROTTLED || tries === THROTTLED_TRIES_MAX) throw error;
      await Bun.sleep(1_000 * Math.min(THROTTLED_PAUSE_MAX_SECONDS, Number(response.headers.get("retry-after")) || 1));
    }
  }

  #unreachable(cause: unknown): ApiError {
    return new ApiError(0, `the Kubernetes API at ${this.#server} cannot be reached: ${messageOf(cause)}`, { cause });
  }

  #read(name: string): string {
    const path = join(this.#directory, name);
    try {
      return readFileSync(path, "utf8").trim();
    } catch (error) {
      throw new CommandError(ExitStatus.failure, `${path}: ${messageOf(error)}; mount the pod's service account token`, { cause: error });
    }
  }
}

function nullIfAbsent(error: unknown): null {
  if (error instanceof ApiError && error.status === 404) return null;
  throw error;
}

async function refusalOf(response: Response, request: string): Promise<ApiError> {
  const { status } = response;
  const body = (await response.json().catch(() => null)) as { message?: string } | null;
  const remedy = status === 403 ? "; check the roles of the pod's service account" : "";
  return new ApiError(status, `the Kubernetes API refuses ${request}: ${body?.message ?? `status ${status}`}${remedy}`);
}
