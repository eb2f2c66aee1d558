/**
 * The read-only HTTP server of the dashboard and of /metrics, for mounts and nodes.
 *
 * Each request passes the checks of access.ts. With a certificate, secure-page.ts serves it over HTTPS. The build bundles browser/ into the
 * binary, and that script fetches GET /history once, polls GET /data (page-data.ts), and draws the charts.
 */
import { readFileSync } from "node:fs";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { isLoopback } from "#common/config/loopback.ts";
import { CA_REPLACED, isLaterCa } from "#common/transport/tls/replaced-ca.ts";
import { type AccessRules, type Refusal, readToken, refusalOf } from "./access.ts";
import { CounterHistory } from "./history.ts";
import type { PageCounters, PageData } from "./page-data.ts";
import { readPageIdentity, serveSecurely } from "./secure-page.ts";

/** Copied from prom-client, which is loaded only for a scrape. */
const METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8";
/** Idle timeout of a connection. The dashboard polls every two seconds. */
const IDLE_SECONDS = 30;

/** Forbid external resources and framing (OWASP, HTTP Headers Cheat Sheet). */
const HEADERS = {
  "content-security-policy":
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  "x-content-type-options": "nosniff",
  "x-frame-options": "DENY",
  "referrer-policy": "no-referrer",
  "cross-origin-opener-policy": "same-origin",
  "cross-origin-resource-policy": "same-origin",
  "cache-control": "no-store",
};

export interface PageOptions {
  readonly host: string;
  readonly port: number;
  /** The file with the access token, or null for no token. */
  readonly tokenFile: string | null;
  /** Enables HTTPS with operator certificates (secure-page.ts). null: HTTP. */
  readonly certificateFile: string | null;
}

export interface PageSource {
  metrics(): Promise<string>;
  data(): MaybePromise<PageData>;
  /** The counters are sampled while nobody watches, so this must be cheap. */
  counters(): PageCounters;
  /** A request or a sample failed. */
  onError(error: Error): void;
  /** The certificate of the cluster's present CA, in PEM. */
  presentCa?(): string;
  /** Whether an operator's certificate is revoked. */
  isRevoked?(serial: string): boolean;
}

export interface PageServer {
  readonly port: number;
  close(): Promise<void>;
}

/** @throws Error, one line, if the address cannot be bound, a file is unreadable, or a public address has no token or certificate */
export function servePage(options: PageOptions, source: PageSource): PageServer {
  const server = listen(options, source, () => JSON.stringify(history.list()));
  const history = new CounterHistory(source.counters, (error) => report(source, error));
  const close = (): Promise<void> => {
    history.stop();
    return server.close();
  };
  return { port: server.port, close };
}

function listen({ host, port, tokenFile, certificateFile }: PageOptions, source: PageSource, history: () => string): PageServer {
  if (tokenFile === null && certificateFile === null && !isLoopback(host)) {
    throw new Error(`${host} can be reached from other machines: give a token file or a certificate, or use 127.0.0.1`);
  }
  const rules: AccessRules = { token: tokenFile === null ? null : readToken(tokenFile), isSecure: certificateFile !== null };
  const pages = new Map<string, readonly [type: string, body: () => string | Promise<string>]>([
    ["/", ["text/html; charset=utf-8", () => asset("html")]],
    ["/page.js", ["text/javascript; charset=utf-8", () => asset("js")]],
    ["/page.css", ["text/css; charset=utf-8", () => asset("css")]],
    ["/data", ["application/json", async () => JSON.stringify(await source.data())]],
    ["/history", ["application/json", history]],
    ["/metrics", [METRICS_CONTENT_TYPE, () => source.metrics()]],
  ]);
  const response = async (request: Request, isOperator: boolean): Promise<Response> => {
    const page = request.method === "GET" ? pages.get(new URL(request.url).pathname) : undefined;
    if (page === undefined) return new Response("not found\n", { status: 404, headers: HEADERS });
    const refusal = refusalOf(request, rules, isOperator);
    if (refusal !== null) return refuse(refusal);
    const [type, body] = page;
    try {
      return new Response(await body(), { headers: { ...HEADERS, "content-type": type } });
    } catch (error) {
      report(source, error);
      return new Response("internal error; see the log\n", { status: 500, headers: HEADERS });
    }
  };
  if (certificateFile !== null) {
    const { onError } = source;
    const identity = readPageIdentity(certificateFile);
    const isRevoked = (serial: string): boolean => {
      if (!isLaterCa(source.presentCa?.() ?? identity.ca, identity.ca)) return source.isRevoked?.(serial) ?? false;
      onError(
        new Error(`${certificateFile}: ${CA_REPLACED}, so its operators are refused; issue a new file with: kiseki certificate page`),
      );
      return true;
    };
    const options = { host, port, identity, admitsUnauthenticated: rules.token !== null, idleSeconds: IDLE_SECONDS, isRevoked, onError };
    return serveSecurely(options, response);
  }
  const server = Bun.serve({
    hostname: host,
    port,
    // Bun 1.4.5 sets SO_REUSEPORT where development is false: two processes would share the port.
    reusePort: false,
    maxRequestBodySize: 0,
    idleTimeout: IDLE_SECONDS,
    development: false,
    fetch: (request) => response(request, false),
  });
  return { port: server.port ?? port, close: async () => void (await server.stop(true)) };
}

function report(source: PageSource, error: unknown): void {
  source.onError(error instanceof Error ? error : new Error(String(error)));
}

const REFUSALS: Readonly<Record<Refusal, readonly [status: number, text: string]>> = {
  token: [401, "the access token is required: send it as the password, or as Authorization: Bearer TOKEN"],
  certificate: [403, "an operator certificate is required; issue one with kiseki certificate operator"],
  site: [403, "cross-site request refused; open the dashboard directly by the machine's address"],
};

function refuse(refusal: Refusal): Response {
  const ask = refusal === "token" ? { "www-authenticate": 'Basic realm="kiseki: any name, the token as password", charset="UTF-8"' } : {};
  const [status, text] = REFUSALS[refusal];
  return new Response(`${text}\n`, { status, headers: { ...HEADERS, ...ask } });
}

/** scripts/build.ts builds the assets and embeds them in the binary. */
async function asset(kind: "html" | "js" | "css"): Promise<string> {
  const files = {
    html: () => import("../../../dist/page/page.html.txt", { with: { type: "file" } }),
    js: () => import("../../../dist/page/page.js.txt", { with: { type: "file" } }),
    css: () => import("../../../dist/page/page.css.txt", { with: { type: "file" } }),
  };
  return readFileSync((await files[kind]()).default, "utf8");
}
