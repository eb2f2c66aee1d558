/** Which addresses stay on this machine, where traffic needs no encryption. */

/** Whether the host is in 127.0.0.0/8, or is ::1 or localhost. */
export function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || /^127(?:\.\d{1,3}){3}$/.test(host);
}

function isRemote(url: string, protocol: string): boolean {
  const parsed = URL.parse(url);
  return parsed?.protocol === protocol && !isLoopback(parsed.hostname.replace(/^\[|\]$/g, ""));
}

/** Whether requests to this URL would cross a network without TLS. */
export function isRemoteHttp(url: string): boolean {
  return isRemote(url, "http:");
}

/** Whether requests to this URL would cross a network with TLS. */
export function isRemoteHttps(url: string): boolean {
  return isRemote(url, "https:");
}
