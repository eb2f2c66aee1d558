/**
 * A small substitute for the Kubernetes API server and its volume binder. It stores any object, with versions, finalizers, pages and
 * watches. test/kubernetes runs the controller against the real one.
 */
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa, makeIdentity } from "#common/pki/testing/pki.ts";
import { onCleanUp, tempDirectory } from "../../support/resources.ts";

// biome-ignore lint/suspicious/noExplicitAny: tests read and write any field of any object
export type Json = any;

/** Far below the client's limit, so that every list of a test has several pages. */
const PAGE_OBJECTS = 3;
const PATH =
  /^\/(?:api|apis\/[^/]+)\/v1(?:\/namespaces\/(?<namespace>[^/]+)(?=\/))?\/(?<resource>[^/]+)(?:\/(?<name>[^/]+))?(?:\/status)?$/;

class Refusal extends Error {
  constructor(
    readonly code: number,
    message: string,
  ) {
    super(message);
  }
}

function merged(target: Json, patch: Json): Json {
  if (typeof patch !== "object" || Array.isArray(patch)) return patch;
  const result = { ...target };
  for (const [key, value] of Object.entries(patch)) {
    if (value === null) delete result[key];
    else result[key] = merged(result[key], value);
  }
  return result;
}

/** "NAMESPACE/NAME", or the name of an object of the whole cluster. */
function keyOf({ namespace, name }: Json): string {
  return namespace === undefined ? name : `${namespace}/${name}`;
}

export class ApiServer {
  /** A pod's service account directory. */
  readonly accountDirectory = join(tempDirectory("account-"), "account");
  /** Each request that it returns true for fails with status 500. */
  fails = (_method: string, _resource: string): boolean => false;
  readonly #objects = new Map<string, Map<string, Json>>();
  readonly #reviews = new Map<string, Json>();
  readonly #watches = new Set<{ resource: string; stream: ReadableStreamDefaultController }>();
  #changes: { resource: string; type: string; object: Json }[] = [];
  #version = 0;
  #oldestVersion = 0;
  #token = "";
  #port = 0;

  static async start(): Promise<ApiServer> {
    const api = new ApiServer();
    const { ca, cert, key } = await makeIdentity(await makeCa("kubernetes"), { ip: "127.0.0.1" });
    const server = Bun.serve({ hostname: "127.0.0.1", port: 0, idleTimeout: 0, tls: { cert, key }, fetch: (r) => api.#respond(r) });
    onCleanUp({ end: () => server.stop(true), endNow: () => {} });
    api.#port = server.port as number;
    mkdirSync(api.accountDirectory);
    writeFileSync(join(api.accountDirectory, "ca.crt"), ca);
    writeFileSync(join(api.accountDirectory, "namespace"), "kiseki");
    api.rotateToken();
    api.create("namespaces", { metadata: { name: "kube-system" } });
    return api;
  }

  get environment(): Record<string, string> {
    return { KUBERNETES_SERVICE_HOST: "127.0.0.1", KUBERNETES_SERVICE_PORT: String(this.#port) };
  }

  /** The controller's own. The former one is refused from now on. */
  rotateToken(): void {
    this.#token = crypto.randomUUID();
    writeFileSync(join(this.accountDirectory, "token.new"), this.#token);
    renameSync(join(this.accountDirectory, "token.new"), join(this.accountDirectory, "token"));
  }

  /** A token of the node plugin on this machine. `change` is merged into its review. */
  pluginToken(machine: string, change: Json = {}): string {
    const token = `a.${crypto.randomUUID()}.c`;
    const extra = { "authentication.kubernetes.io/node-name": [machine], "authentication.kubernetes.io/pod-name": ["plugin"] };
    const user = { username: "system:serviceaccount:kiseki:plugin", extra };
    this.#reviews.set(token, merged({ authenticated: true, audiences: ["kiseki.csi"], user }, change));
    return token;
  }

  /** Ends all watches, and forgets the changes so far and those of `meanwhile`, as after a compaction of etcd. */
  breakWatches(meanwhile: () => void): void {
    for (const { stream } of this.#watches) stream.close();
    this.#watches.clear();
    meanwhile();
    this.#changes = [];
    this.#oldestVersion = this.#version;
  }

  list(resource: string): Json[] {
    return [...(this.#objects.get(resource)?.values() ?? [])];
  }

  get(resource: string, key: string): Json {
    return this.#objects.get(resource)?.get(key);
  }

  /** "REASON: MESSAGE" of each event of the object with this name. */
  eventsOf(name: string): string[] {
    return this.list("events").flatMap(({ involvedObject, reason, message }) =>
      involvedObject.name === name ? `${reason}: ${message}` : [],
    );
  }

  create(resource: string, given: Json): Json {
    if (this.get(resource, keyOf(given.metadata)) !== undefined) throw new Refusal(409, "it exists already");
    const object = this.#store(resource, "ADDED", merged({ metadata: { uid: crypto.randomUUID() } }, given));
    if (resource === "persistentvolumes") this.#bind(object);
    return object;
  }

  patch(resource: string, key: string, change: Json): Json {
    const before = this.get(resource, key);
    if (before === undefined) throw new Refusal(404, "not found");
    return this.#update(resource, before, merged(before, change));
  }

  delete(resource: string, key: string): void {
    this.patch(resource, key, { metadata: { deletionTimestamp: new Date().toISOString() } });
  }

  #update(resource: string, before: Json, after: Json): Json {
    const { resourceVersion, deletionTimestamp, finalizers = [], uid } = after.metadata;
    if (resourceVersion !== before.metadata.resourceVersion) throw new Refusal(409, "the object has been modified");
    if (deletionTimestamp === undefined || finalizers.length > 0) return this.#store(resource, "MODIFIED", after);
    this.#store(resource, "DELETED", after);
    for (const volume of this.list("persistentvolumes"))
      if (volume.spec.claimRef?.uid === uid) this.patch("persistentvolumes", volume.metadata.name, { status: { phase: "Released" } });
    return after;
  }

  #bind({ metadata: { name }, spec: { claimRef, capacity } }: Json): void {
    if (claimRef === undefined) return;
    const isThere = this.get("persistentvolumeclaims", keyOf(claimRef))?.metadata.uid === claimRef.uid;
    this.patch("persistentvolumes", name, { status: { phase: isThere ? "Bound" : "Released" } });
    if (isThere)
      this.patch("persistentvolumeclaims", keyOf(claimRef), { spec: { volumeName: name }, status: { phase: "Bound", capacity } });
  }

  #store(resource: string, type: string, given: Json): Json {
    const object = merged(given, { metadata: { resourceVersion: String(++this.#version) } });
    const objects = this.#objects.get(resource) ?? new Map();
    this.#objects.set(resource, objects);
    if (type === "DELETED") objects.delete(keyOf(object.metadata));
    else objects.set(keyOf(object.metadata), object);
    this.#changes.push({ resource, type, object });
    for (const watch of this.#watches) if (watch.resource === resource) watch.stream.enqueue(`${JSON.stringify({ type, object })}\n`);
    return object;
  }

  async #respond(request: Request): Promise<Response> {
    try {
      if (request.headers.get("authorization") !== `Bearer ${this.#token}`) throw new Refusal(401, "Unauthorized");
      const { pathname, searchParams: query } = new URL(request.url);
      const { namespace, resource = "", name } = PATH.exec(pathname)?.groups ?? {};
      if (this.fails(request.method, resource)) throw new Refusal(500, "etcd is down");
      if (query.has("watch")) return this.#watch(resource, Number(query.get("resourceVersion")));
      if (request.method === "GET" && name === undefined) return Response.json(this.#page(resource, namespace, query));
      const body: Json = request.method === "GET" ? null : await request.json();
      if (resource === "tokenreviews") return Response.json({ status: this.#reviews.get(body.spec.token) ?? { error: "invalid token" } });
      if (request.method === "POST")
        return Response.json(this.create(resource, merged(body, { metadata: { namespace: namespace ?? null } })));
      const key = keyOf({ namespace, name });
      const found = this.get(resource, key);
      if (found === undefined) throw new Refusal(404, "not found");
      if (request.method === "PUT") return Response.json(this.#update(resource, found, body));
      if (request.method === "PATCH") return Response.json(this.patch(resource, key, body));
      if (request.method === "DELETE") this.delete(resource, key);
      return Response.json(found);
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      return Response.json({ kind: "Status", message: error.message, code: error.code }, { status: error.code });
    }
  }

  /** In the order of the keys, so that a change between two pages hides no object. All pages have the first one's version. */
  #page(resource: string, namespace: string | undefined, query: URLSearchParams): Json {
    const machine = query.get("fieldSelector")?.replace("spec.nodeName=", "");
    const [resourceVersion = String(this.#version), after = ""] = query.get("continue")?.split(" ") ?? [];
    const all = this.list(resource)
      .filter(({ metadata }) => (namespace ?? metadata.namespace) === metadata.namespace && keyOf(metadata) > after)
      .filter(({ spec }) => machine === undefined || spec.nodeName === machine)
      .sort((a, b) => (keyOf(a.metadata) < keyOf(b.metadata) ? -1 : 1));
    const items = all.slice(0, PAGE_OBJECTS);
    const more = all.length > items.length ? { continue: `${resourceVersion} ${keyOf(items.at(-1).metadata)}` } : {};
    return { metadata: { resourceVersion, ...more }, items };
  }

  #watch(resource: string, version: number): Response {
    if (version < this.#oldestVersion)
      return new Response(`${JSON.stringify({ type: "ERROR", object: { code: 410, message: "too old" } })}\n`);
    const watch = { resource, stream: null as Json };
    const start = (stream: ReadableStreamDefaultController): void => {
      const missed = this.#changes.filter((one) => one.resource === resource && Number(one.object.metadata.resourceVersion) > version);
      const bookmark = { type: "BOOKMARK", object: { metadata: { resourceVersion: String(this.#version) } } };
      for (const { type, object } of [...missed, bookmark]) stream.enqueue(`${JSON.stringify({ type, object })}\n`);
      this.#watches.add(Object.assign(watch, { stream }));
    };
    return new Response(new ReadableStream({ start, cancel: () => void this.#watches.delete(watch) }));
  }

  /** A claim that Kubernetes has handed to the driver. `change` is merged into it. */
  createClaim(key: string, change: Json = {}): Json {
    const [namespace, name] = key.split("/");
    const metadata = { namespace, name, annotations: { "volume.kubernetes.io/storage-provisioner": "kiseki.csi" } };
    const spec = { accessModes: ["ReadWriteMany"], storageClassName: "kiseki", resources: { requests: { storage: "1Gi" } } };
    return this.create("persistentvolumeclaims", merged({ metadata, spec, status: { phase: "Pending" } }, change));
  }

  /** A static PersistentVolume, bound to a new claim with this key. Returns its name. `change` is merged into its spec. */
  createStaticVolume(key: string, volumeHandle: string, change: Json = {}): string {
    const name = `static-${crypto.randomUUID()}`;
    const { metadata } = this.createClaim(key, { metadata: { annotations: null } });
    const spec = {
      accessModes: ["ReadWriteMany"],
      capacity: { storage: "1Gi" },
      persistentVolumeReclaimPolicy: "Retain",
      claimRef: { namespace: metadata.namespace, name: metadata.name, uid: metadata.uid },
      csi: { driver: "kiseki.csi", volumeHandle },
    };
    this.create("persistentvolumes", { metadata: { name }, spec: merged(spec, change) });
    return name;
  }

  /** A running pod that uses a claim of its namespace. */
  createPod(key: string, nodeName: string, claimName: string, change: Json = {}): Json {
    const [namespace, name] = key.split("/");
    const spec = { nodeName, volumes: [{ name: "data", persistentVolumeClaim: { claimName } }] };
    return this.create("pods", merged({ metadata: { namespace, name }, spec, status: { phase: "Running" } }, change));
  }
}
