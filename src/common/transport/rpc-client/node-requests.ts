/** Serves the requests that a node sends to its client: recalls of leases, ranges and locks, changes of the cluster's members, and its stop. */
import { decodeRequest, encodeErrorFrame, encodeResponseFrame } from "#common/protocol/codec/codec.ts";
import type { Frame } from "#common/protocol/frame.ts";
import type { NodeClientOptions } from "./node-client-options.ts";
import type { NodeConnector } from "./node-connector.ts";
import type { NodeLink } from "./node-link.ts";

export function serveNodeRequest(frame: Frame, link: NodeLink, options: NodeClientOptions, connector: NodeConnector): void {
  const reply = (response: Uint8Array[]): void => void link.connection.send(response);
  const failed = (error: unknown): void => {
    // Closing the client fails the calls that a recall still waits for, and ends the session that it was for.
    if (connector.isClosed) return;
    options.logger?.warn({ err: error }, `a ${frame.op} failed`);
    reply(encodeErrorFrame(frame.op, frame.requestId, "io", `${frame.op} failed`));
  };
  const { onRecall, onLockRecall } = options;
  try {
    if (frame.op === "lockRecall") {
      const { ns, ino } = decodeRequest("lockRecall", frame.header);
      const none = { flocks: [], ranges: [] };
      const handedOver = onLockRecall?.(ns, ino) ?? Promise.resolve(none);
      handedOver.then((locks) => reply(encodeResponseFrame("lockRecall", frame.requestId, locks))).catch(failed);
      return;
    }
    if (frame.op === "rangeRecall") {
      const recall = decodeRequest("rangeRecall", frame.header);
      const yielding = options.onRangeRecall?.(recall) ?? Promise.resolve({ yielded: recall.wanted });
      yielding.then((yielded) => reply(encodeResponseFrame("rangeRecall", frame.requestId, yielded))).catch(failed);
      return;
    }
    if (frame.op === "company") {
      options.onCompany?.(decodeRequest("company", frame.header).isAlone);
      reply(encodeResponseFrame("company", frame.requestId, {}));
      return;
    }
    if (frame.op === "stopping") {
      const synced = options.onStopping?.() ?? Promise.resolve();
      synced.then(() => reply(encodeResponseFrame("stopping", frame.requestId, {}))).catch(failed);
      return;
    }
    if (frame.op === "discovered") {
      const { members } = decodeRequest("discovered", frame.header);
      connector.setMembers(link.addr, [...new Set([...connector.members.slice(0, 1), ...members.map(({ address }) => address)])]);
      reply(encodeResponseFrame("discovered", frame.requestId, {}));
      return;
    }
    const { ns, inos, keepsLeases, isReclaim = false, accessed } = decodeRequest("recall", frame.header);
    const done = (): void => reply(encodeResponseFrame("recall", frame.requestId, {}));
    const invalidated = onRecall?.(ns, inos, keepsLeases, isReclaim, accessed);
    if (invalidated instanceof Promise) invalidated.then(done, failed);
    else done();
  } catch (error) {
    failed(error);
  }
}
