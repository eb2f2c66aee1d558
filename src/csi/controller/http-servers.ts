/** The controller's listeners. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type Address, formatAddress } from "#common/protocol/address.ts";
import { KIB } from "#common/protocol/limits.ts";

const REQUEST_MAX_BYTES = 16 * KIB;
/** The idle timeout is longer than a plugin waits for a grant. */
const IDLE_SECONDS = 90;
const RELOAD_MS = 1_000;

type Respond = (request: Request) => Promise<Response>;

export interface TlsFiles {
  readonly certFile: string;
  readonly keyFile: string;
}

interface KeyPair {
  readonly cert: string;
  readonly key: string;
}

function listen(address: Address, respond: Respond, tls?: KeyPair): Bun.Server<undefined> {
  try {
    return Bun.serve({
      hostname: address.host,
      port: address.port,
      maxRequestBodySize: REQUEST_MAX_BYTES,
      idleTimeout: IDLE_SECONDS,
      development: false,
      fetch: (request) => respond(request),
      ...(tls === undefined ? {} : { tls }),
    });
  } catch (cause) {
    throw new CommandError(ExitStatus.failure, `cannot listen on ${formatAddress(address)}: ${messageOf(cause)}`, { cause });
  }
}

/** Disposal waits for the requests in progress. @throws CommandError */
export function serveHttp(address: Address, respond: Respond): AsyncDisposable {
  const server = listen(address, respond);
  return { [Symbol.asyncDispose]: () => server.stop() };
}

/** Follows changes of the files. An invalid pair never replaces a valid one. @throws CommandError */
export function serveHttps(address: Address, files: TlsFiles, respond: Respond, log: Logger): AsyncDisposable {
  let pair = readPair(files);
  let server = listen(address, respond, pair);
  let failure = "";
  const timer = setInterval(() => {
    try {
      const next = readPair(files);
      if (next.cert !== pair.cert) {
        // Bun cannot change a listener's certificate. Requests in progress go on.
        void server.stop();
        server = listen(address, respond, next);
        pair = next;
        log.info({ file: files.certFile }, "loaded a new certificate");
      }
      failure = "";
    } catch (error) {
      if (messageOf(error) !== failure) log.warn({}, `the certificate was not reloaded: ${messageOf(error)}`);
      failure = messageOf(error);
    }
  }, RELOAD_MS);
  return {
    async [Symbol.asyncDispose]() {
      clearInterval(timer);
      await server.stop();
    },
  };
}

function readPair({ certFile, keyFile }: TlsFiles): KeyPair {
  const [cert, certificate] = readPem(certFile, "a certificate", (text) => new X509Certificate(text));
  const [key, privateKey] = readPem(keyFile, "an unencrypted private key", (text) => createPrivateKey(text));
  if (certificate.checkPrivateKey(privateKey)) return { cert, key };
  throw new CommandError(ExitStatus.failure, `${keyFile}: not the key of ${certFile}; give both files of one Secret`);
}

function readPem<T>(path: string, expected: string, parse: (text: string) => T): [string, T] {
  let text: string | null = null;
  try {
    text = readFileSync(path, "utf8").trim();
    return [text, parse(text)];
  } catch (cause) {
    throw new CommandError(ExitStatus.failure, `${path}: ${text === null ? messageOf(cause) : `expected ${expected} in PEM`}`, { cause });
  }
}
