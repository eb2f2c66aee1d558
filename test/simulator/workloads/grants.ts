/**
 * CRED-9, GRANT-1, GRANT-4: while one application changes a dataset, the operator grants read access to it, until the grant expires or is revoked.
 * The holder mounts the dataset and reads it. It also sends the requests that its grant does not allow.
 */
import type { Credentials } from "#client/crypto/credentials.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { Application } from "../application.ts";
import { attempt } from "../checks.ts";
import { Model } from "../model.ts";
import { Mount } from "../mount.ts";
import { grant, revoke, unlessRefused } from "../operator.ts";
import { sleep } from "../runtime/time.ts";
import { changeFile, newText } from "./archive.ts";
import type { Setting, Workload } from "./workload.ts";

const NAMES = ["a", "b", "c"];
/** Another namespace has this file, so that there are chunks outside the grant. */
const SECRET = "/default/secret";
const REVOCATION_MS = 2_000;
const GRANTS_MAX = 3;
/** Of a grant that is left to expire. */
const LIFETIME_MS = 5_000;

type Request = (client: NodeClient) => Promise<unknown>;

export function grants({ world, directory, namespace: ns }: Setting): Workload {
  const model = new Model(
    world,
    NAMES.map((name) => `${directory}/${name}`),
  );
  let holder: { readonly grant: Credentials; readonly app: Application } | null = null;
  const ended: Credentials[] = [];
  /** Given, and not known to be revoked. */
  const valid = new Set<Credentials>();
  let count = 0;

  async function expire(): Promise<void> {
    count++;
    const given = await grant(world, { [ns]: false }, LIFETIME_MS);
    await sleep(LIFETIME_MS);
    ended.push(given);
    await useEnded(given);
  }

  async function begin(app: Application): Promise<void> {
    if (app.random.chance(0.2)) return await expire();
    const given = await grant(world, { [ns]: false });
    valid.add(given);
    const mount = new Mount(world, `holder${count++}`, { namespace: ns, hard: "true" }, given);
    await mount.start();
    holder = { grant: given, app: new Application(world, mount, `${mount.name}-reader`) };
  }

  async function requireRefusal(credentials: Credentials, rule: string, request: Request, chunkPort?: string): Promise<void> {
    try {
      await world.asOperator(request, { tls: credentials, host: "holder", chunkPort });
      world.history.find(rule, "the request has succeeded");
    } catch (error) {
      if (!(error instanceof NodeError || error instanceof TransportError)) throw error;
      world.history.note("holder", error.message);
    }
  }

  async function trespass(app: Application, given: Credentials): Promise<void> {
    const keys = [inodeKey(ROOT_INO)];
    const foreign = [...world.wiretap.namespacesOf].filter(([, namespaces]) => !namespaces.has(ns));
    const id = Uint8Array.fromHex(app.random.pick(foreign)[0]);
    const requests: Record<string, Request> = {
      "commits to a read-only namespace": (client) => client.call("commit", { ns, delta: makeDelta(1) }),
      "reads another namespace": (client) => client.call("get", { ns: "default", keys }),
      "reads another namespace's chunk": async (client) => {
        await client.call("chunkGet", { id, offset: 0, length: 1 });
        if (world.wiretap.namespacesOf.get(id.toHex())?.has(ns)) throw new NodeError("not_found", "the dataset has got the chunk since");
      },
      "creates a snapshot": (client) => client.call("snapshotCreate", { ns, name: "forbidden", token: 0 }),
    };
    const [what, request] = app.random.pick(Object.entries(requests));
    await requireRefusal(given, `a grant ${what}`, request);
    if (world.chunkPorts.length > 0)
      await requireRefusal(given, `a grant ${what} at a chunk server`, request, app.random.pick(world.chunkPorts));
  }

  async function end({ grant: given, app }: NonNullable<typeof holder>): Promise<void> {
    holder = null;
    await unlessRefused(world, app.mount.unmount());
    if ((await unlessRefused(world, revoke(world, given.cert))) === null) return;
    valid.delete(given);
    await sleep(REVOCATION_MS);
    ended.push(given);
    await useEnded(given);
  }

  async function useEnded(given: Credentials): Promise<void> {
    await requireRefusal(given, "an ended grant is served", (client) => client.call("get", { ns, keys: [inodeKey(ROOT_INO)] }));
    const newest = [...world.wiretap.namespacesOf].findLast(([, namespaces]) => namespaces.has(ns));
    if (newest === undefined) return;
    const read: Request = (client) => client.call("chunkGet", { id: Uint8Array.fromHex(newest[0]), offset: 0, length: 1 });
    await Promise.all(world.chunkPorts.map((port) => requireRefusal(given, "a chunk server serves an ended grant", read, port)));
  }

  async function hold(app: Application): Promise<void> {
    const now = holder;
    if (now === null) return count < GRANTS_MAX ? void (await unlessRefused(world, begin(app))) : undefined;
    await attempt(now.app, () => model.checkLive(now.app, app.random.pick(model.paths), "a grant's view"), { mayLoseOpenFile: true });
    await trespass(app, now.grant);
    if (app.random.chance(0.15)) await end(now);
  }

  let holding: Application | null = null;
  return {
    steps: [
      (app) => attempt(app, () => changeFile(app, model)),
      (app) => {
        holding = app;
        return hold(app);
      },
    ],
    setUp: async (app) => {
      await app.writeFile(SECRET, newText(app).padEnd(100_000, "secret"), { fsync: true });
      for (const path of model.paths) await changeFile(app, model, [path]);
    },
    finish: async (app) => (app === holding && holder !== null ? await end(holder) : undefined),
    verify: async (app) => {
      await model.verify(app);
      // An outage can leave a holder's session behind, for which the node keeps chunks after a restart (SPACE-2).
      for (const { cert } of valid) await revoke(world, cert);
      // After all restarts and failovers.
      for (const given of ended) await useEnded(given);
    },
    checkSnapshot: async (app, period, of) => (of === ns ? await model.checkSnapshot(app, period) : undefined),
  };
}
