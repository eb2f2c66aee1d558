/** Sums up the traffic of connections whose session is in another process, until it is reported there. */
import type { CarriedTraffic } from "#common/protocol/messages.ts";
import type { Payer } from "#common/transport/rpc-server/load.ts";

type TrafficSource = Pick<CarriedTraffic, "tenant" | "session" | "grantSerial">;

export class TrafficTally {
  readonly #sums = new Map<string, CarriedTraffic>();

  payerFor({ tenant, session, grantSerial }: TrafficSource): Payer {
    const key = `${tenant} ${session.toHex()} ${grantSerial}`;
    const create = (): CarriedTraffic => ({ tenant, session, grantSerial, requests: 0, receivedBytes: 0, sentBytes: 0 });
    return {
      // Only the owner's thread is a bottleneck that all of a tenant's clients share.
      addTime: () => undefined,
      addTraffic: (requests, receivedBytes, sentBytes) => {
        const sum = this.#sums.getOrInsertComputed(key, create);
        sum.requests += requests;
        sum.receivedBytes += receivedBytes;
        sum.sentBytes += sentBytes;
      },
    };
  }

  add(traffic: CarriedTraffic): void {
    this.payerFor(traffic).addTraffic(traffic.requests, traffic.receivedBytes, traffic.sentBytes);
  }

  /** Returns the sums, and starts new ones. */
  take(): CarriedTraffic[] {
    const sums = [...this.#sums.values()];
    this.#sums.clear();
    return sums;
  }
}
