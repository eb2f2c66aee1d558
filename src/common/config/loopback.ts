/** Which addresses stay on this machine, where traffic needs no encryption. */

/** Whether the host is in 127.0.0.0/8, or is ::1 or localhost. */
export function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || /^127(?:\.\d{1,3}){3}$/.test(host);
}

/** Whether requests to this URL would cross a network without TLS. */
export function isRemoteHttp(url: string): boolean {
  const parsed = URL.parse(url);
  return parsed?.protocol === "http:" && !isLoopback(parsed.hostname.replace(/^\[|\]$/g, ""));
}
