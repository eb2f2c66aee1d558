/** A DelayRelay in a process of its own, so that a test may block in a call on a mount. Arguments: TARGET ROUND_TRIP_MS. Prints its address. */
import { DelayRelay } from "../node/delay-relay.ts";

const [target, roundTripMs] = process.argv.slice(2);
const relay = await DelayRelay.open(target);
relay.roundTripMs = Number(roundTripMs);
console.log(relay.addr);
