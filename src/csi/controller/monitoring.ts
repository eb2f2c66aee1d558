/** The controller's probes and metrics. */
import { OperationTimes } from "#common/metrics/operation-times.ts";
import { METRICS_CONTENT_TYPE, PrometheusPage, processNumbers } from "#common/metrics/prometheus-page.ts";
import { Code, errorName, statusOf } from "../grpc/status.ts";
import { isConflict } from "../kubernetes/api.ts";

const PREFIX = "kiseki_csi_controller";

interface ControllerState {
  /** Whether the controller listens, and is not stopping. An outage does not count, so that its cause reaches the pods' events. */
  readonly isReady: boolean;
  readonly isLeader: boolean;
  readonly issuerEnd: Date;
  readonly copies: number;
  readonly revokedGrants: number;
}

export class Monitoring {
  readonly #times = new OperationTimes<string>();

  /** Records a gRPC call, as a CallListener. */
  readonly onCall = (operation: string, code: Code, seconds: number): void => {
    this.#times.of(operation).ended(seconds * 1_000, errorName(code));
  };

  readonly measure = async <T>(operation: string, work: () => Promise<T>): Promise<T> => {
    const startMs = performance.now();
    let code: Code = Code.ok;
    try {
      return await work();
    } catch (error) {
      code = isConflict(error) ? Code.aborted : statusOf(error).code;
      throw error;
    } finally {
      this.onCall(operation, code, (performance.now() - startMs) / 1_000);
    }
  };

  async respond(request: Request, state: ControllerState): Promise<Response> {
    switch (URL.parse(request.url)?.pathname) {
      case "/healthz":
        return new Response("ok\n");
      case "/readyz":
        return state.isReady ? new Response("ok\n") : new Response("starting or stopping\n", { status: 503 });
      case "/metrics":
        return new Response(await this.#page(state), { headers: { "content-type": METRICS_CONTENT_TYPE } });
      default:
        return new Response("expected /healthz, /readyz or /metrics\n", { status: 404 });
    }
  }

  #page({ isLeader, issuerEnd, copies, revokedGrants }: ControllerState): Promise<string> {
    const page = new PrometheusPage();
    page.operations(`${PREFIX}_operations`, "CSI calls, requests of machines, and built-in provisioning", [[{}, this.#times.snapshot()]]);
    page.gauge(`${PREFIX}_leader`, "1 if this controller provisions volumes and revokes unused grants.", [[{}, Number(isLeader)]]);
    page.gauge(`${PREFIX}_copies`, "Volumes that are being copied from a snapshot, or wait for that.", [[{}, copies]]);
    page.counter(`${PREFIX}_grants_revoked_total`, "Grants of machines that this controller has revoked.", [[{}, revokedGrants]]);
    page.gauge(`${PREFIX}_issuer_expiry_timestamp_seconds`, "Expiry of the issuer's credentials, and at the latest of all grants.", [
      [{}, issuerEnd.getTime() / 1_000],
    ]);
    page.process(processNumbers());
    return page.text();
  }
}
