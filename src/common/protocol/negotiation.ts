/** How the two ends of a connection agree, in hello, on a protocol version and on feature flags. */
import { NodeError, ProtocolVersionError } from "./errors.ts";
import { FEATURES, type FeatureSpec, type FeatureTable } from "./features.ts";
import { OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION } from "./limits.ts";
import type { OpName, RequestOf, ResponseOf, Terms } from "./messages.ts";

/** The terms of a peer that predates negotiation. */
export const BASE_TERMS: Terms = { protocol: OLDEST_PROTOCOL_VERSION, features: [] };

type HelloOffer = Pick<RequestOf<"hello">, "protocol" | "offer">;

/** The hello that a protocol 12 node accepts. */
export const BASE_OFFER: HelloOffer = { protocol: OLDEST_PROTOCOL_VERSION };

/** The versions and features of one end. */
export class Capabilities {
  readonly #features: FeatureTable;
  readonly #flagOf = new Map<OpName, string>();

  constructor(features: FeatureTable) {
    this.#features = features;
    for (const [flag, { ops }] of Object.entries(features)) for (const op of ops) this.#flagOf.set(op, flag);
  }

  /** The client's part of hello. */
  get offer(): HelloOffer {
    return { protocol: PROTOCOL_VERSION, offer: { oldestProtocol: OLDEST_PROTOCOL_VERSION, features: Object.keys(this.#features) } };
  }

  /** The node's choice: the newest version and all features that both have. @throws NodeError when the version ranges do not overlap */
  agree({ protocol: newest, offer }: HelloOffer): Terms {
    const oldest = offer?.oldestProtocol ?? newest;
    const protocol = Math.min(newest, PROTOCOL_VERSION);
    if (protocol < Math.max(oldest, OLDEST_PROTOCOL_VERSION)) {
      const older = newest < OLDEST_PROTOCOL_VERSION ? "client" : "node";
      const ours = `${OLDEST_PROTOCOL_VERSION} to ${PROTOCOL_VERSION}`;
      throw new NodeError("bad_request", `the node speaks protocols ${ours}, the client ${oldest} to ${newest}: upgrade the ${older}`);
    }
    return { protocol, features: this.#known(offer?.features ?? []) };
  }

  /** The node's choice as the client uses it. @throws ProtocolVersionError when the node chose a version that was not offered */
  accept({ terms = BASE_TERMS }: Pick<ResponseOf<"hello">, "terms">): Terms {
    const { protocol, features } = terms;
    if (protocol < OLDEST_PROTOCOL_VERSION || protocol > PROTOCOL_VERSION) throw new ProtocolVersionError(protocol);
    return { protocol, features: this.#known(features) };
  }

  /** The feature that `op` needs and the connection lacks; null: the request may be sent. */
  missingFeature(op: OpName, terms: Terms): FeatureSpec | null {
    const flag = this.#flagOf.get(op);
    return flag === undefined || terms.features.includes(flag) ? null : (this.#features[flag] ?? null);
  }

  without(flag: string): Capabilities {
    return new Capabilities(Object.fromEntries(Object.entries(this.#features).filter(([name]) => name !== flag)));
  }

  #known(flags: readonly string[]): string[] {
    return Object.keys(this.#features).filter((flag) => flags.includes(flag));
  }
}

/** The capabilities of this build. */
export const CAPABILITIES = new Capabilities(FEATURES);

/**
 * Whether a protocol 12 node has refused a newer hello. It keeps the connection open and has created no session, so BASE_OFFER can follow. The text is that
 * of a released binary and cannot change.
 */
export function isBaseOnlyRefusal(error: NodeError): boolean {
  return error.code === "bad_request" && error.message.startsWith(`this node speaks protocol ${OLDEST_PROTOCOL_VERSION}, `);
}
