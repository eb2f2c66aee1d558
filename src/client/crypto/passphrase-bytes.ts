/** Turns a passphrase, as it was typed or stored, into the password that Argon2id is given. */
import { isUtf8 } from "node:buffer";
import { firstLine } from "#common/process/byte-order-mark.ts";

/** A typed line or the content of a passphrase file, undecoded. The first line counts. */
export type Passphrase = Uint8Array | string;

const BOM = "\uFEFF";
/** What a decoder substitutes for bytes that are not UTF-8. */
const REPLACEMENT = "\uFFFD";
/** Never occurs in UTF-8, so a password that starts with it differs from every password of the releases that decoded passphrases. */
const BINARY_PREFIX = Uint8Array.of(0xff);

/**
 * The password that new credentials are sealed under. Text is normalized, because two systems may deliver one keystroke in two Unicode
 * forms; its password is the same in every release. Anything else counts byte for byte.
 */
export function passwordOf(passphrase: Passphrase): Buffer {
  const line = firstLine(passphrase);
  const isText = isUtf8(line) && !line.includes(REPLACEMENT);
  return isText ? Buffer.from(line.toString().normalize("NFC")) : Buffer.concat([BINARY_PREFIX, line]);
}

export interface Candidate {
  readonly password: Buffer;
  /** Other passphrases lead to this password too. */
  readonly isAmbiguous: boolean;
}

/**
 * The passwords that existing credentials may be sealed under, the current one first. Releases up to 0.1.0 kept a byte order mark and
 * replaced invalid bytes by U+FFFD. Neither form is ever the password of new credentials.
 */
export function candidatesOf(passphrase: Passphrase): Candidate[] {
  const decoded = (Buffer.from(passphrase).toString().split("\n", 1)[0] ?? "").replace(/\r$/, "");
  const earlier = [decoded, BOM + firstLine(passphrase).toString()].map((text) => ({
    password: Buffer.from(text.normalize("NFC")),
    isAmbiguous: text.includes(REPLACEMENT),
  }));
  const all = [{ password: passwordOf(passphrase), isAmbiguous: false }, ...earlier];
  return all.filter(({ password }, i) => password.length > 0 && all.findIndex((other) => other.password.equals(password)) === i);
}
