/**
 * Serves the API for node plugins (../../machine-api), and is the entry to this directory.
 *
 *   authenticate.ts    which machine asks
 *   volume-use.ts      whether a pod on it uses the volume
 *   machine-grants.ts  its grants, from issue to revocation
 */
import type { Logger } from "#common/log.ts";
import { Code, StatusError, statusOf } from "../../grpc/status.ts";
import type { KubernetesApi } from "../../kubernetes/api.ts";
import type { Events } from "../../kubernetes/events.ts";
import { type Pod, pathOf } from "../../kubernetes/objects.ts";
import { CALL_PREFIX, type MachineCall, type MachineEvent, type MachineRequest, REQUESTS } from "../../machine-api/messages.ts";
import { machineOf, type ServiceAccount } from "./authenticate.ts";
import { type MachineGrants, unusedVolume } from "./machine-grants.ts";
import { hasFinished, type VolumeUse } from "./volume-use.ts";

/** A machine can run hundreds of pods of one volume, and each event is a write to etcd. */
const EVENT_PODS_MAX = 16;

/** Any other error is a 503, which the plugin's caller retries. */
const HTTP_STATUSES: Partial<Record<Code, number>> = {
  [Code.invalidArgument]: 400,
  [Code.unauthenticated]: 401,
  [Code.permissionDenied]: 403,
  [Code.notFound]: 404,
};

interface MachineApiParts {
  readonly api: KubernetesApi;
  readonly plugin: ServiceAccount;
  readonly use: VolumeUse;
  readonly grants: MachineGrants;
  readonly events: Events;
  readonly log: Logger;
  measure<T>(operation: string, work: () => Promise<T>): Promise<T>;
}

/** Never rejects. */
export async function respondToMachine(parts: MachineApiParts, request: Request): Promise<Response> {
  const path = URL.parse(request.url)?.pathname;
  const call = (Object.keys(REQUESTS) as MachineCall[]).find((name) => path === CALL_PREFIX + name);
  if (call === undefined || request.method !== "POST")
    return Response.json({ error: "the controller does not know this request; upgrade it" }, { status: 400 });
  let machine: string | undefined;
  try {
    return await parts.measure(call, async () => {
      machine = await machineOf(parts.api, parts.plugin, request.headers.get("authorization"));
      return Response.json((await perform(parts, machine, call, request)) ?? {}, { headers: { "cache-control": "no-store" } });
    });
  } catch (error) {
    const { code, message } = statusOf(error);
    parts.log.warn({ call, machine }, message);
    return Response.json({ error: message }, { status: HTTP_STATUSES[code] ?? 503 });
  }
}

async function perform(parts: MachineApiParts, machine: string, call: MachineCall, request: Request): Promise<unknown> {
  switch (call) {
    case "grant":
      return await parts.grants.issue(machine, await bodyOf(request, call), request.signal);
    case "release":
      return await parts.grants.release(machine, await bodyOf(request, call));
    case "share":
      return { mayShare: await parts.use.mayShare(machine, await bodyOf(request, call)) };
    case "event":
      return await forward(parts, machine, await bodyOf(request, call));
  }
}

async function bodyOf<Call extends MachineCall>(request: Request, call: Call): Promise<MachineRequest<Call>> {
  const { data, error } = REQUESTS[call].safeParse(await request.json().catch(() => null));
  if (error === undefined) return data as MachineRequest<Call>;
  const [issue] = error.issues;
  throw new StatusError(Code.invalidArgument, `the ${call} request is invalid: ${issue?.path.join(".") || "its JSON"}: ${issue?.message}`);
}

async function forward(parts: MachineApiParts, machine: string, { about, ...notice }: MachineEvent): Promise<void> {
  const pods = "volume" in about ? await podsOfVolume(parts, machine, about.volume) : [await podOn(parts, machine, about.pod)];
  await Promise.all(pods.slice(0, EVENT_PODS_MAX).map(({ metadata }) => parts.events.record("Pod", metadata, notice, machine)));
}

/** The pods of a machine that use a volume. Those that wait for the volume come first. */
async function podsOfVolume({ use }: MachineApiParts, machine: string, volume: string): Promise<Pod[]> {
  const pods = (await use.onMachine(machine, volume, (found) => found.length > 0)).map(({ pod }) => pod);
  if (pods.length === 0) throw unusedVolume(machine, volume);
  const unfinished = pods.filter((pod) => !hasFinished(pod));
  const hasStarted = ({ status }: Pod): number => Number(status?.phase !== "Pending");
  return (unfinished.length > 0 ? unfinished : pods).sort((a, b) => hasStarted(a) - hasStarted(b));
}

async function podOn({ api }: MachineApiParts, machine: string, named: { namespace: string; name: string }): Promise<Pod> {
  const pod = await api.get<Pod>(pathOf("pods", named));
  if (pod?.spec.nodeName === machine) return pod;
  throw new StatusError(Code.permissionDenied, `machine ${machine} has no pod ${named.namespace}/${named.name}`);
}
