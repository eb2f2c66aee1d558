// @needs chromium
/** Debian's Chromium in headless mode, driven by the DevTools protocol (https://chromedevtools.github.io/devtools-protocol). */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { DEADLINE_MS } from "../deadline.ts";
import { textOrEmpty, wholeLines } from "../live-files.ts";
import { onCleanUp, tempDirectory } from "../resources.ts";

const POLL_MS = 100;

type Fields = Record<string, unknown>;

export class BrowserPage {
  /** The page's errors: exceptions and violations of its security policy. */
  readonly complaints: string[] = [];
  readonly #socket: WebSocket;
  readonly #waiting = new Map<number, (message: Fields) => void>();
  #lastId = 0;

  private constructor(socket: WebSocket) {
    this.#socket = socket;
    socket.onmessage = ({ data }) => {
      const message = JSON.parse(String(data)) as Fields & { id?: number; method?: string };
      if (message.id !== undefined) this.#waiting.get(message.id)?.(message);
      else if (message.method === "Runtime.exceptionThrown" || message.method === "Log.entryAdded")
        this.complaints.push(JSON.stringify(message));
    };
  }

  /** Starts a browser, and opens a page in it. */
  static async open(url: string, size: { width: number; height: number }): Promise<BrowserPage> {
    const profile = tempDirectory("chromium-");
    // Chromium's sandbox does not work as root.
    const flags = [
      "--headless=new",
      "--no-sandbox",
      "--disable-gpu",
      "--disable-dev-shm-usage",
      "--hide-scrollbars",
      // A test talks only to its own servers.
      "--disable-background-networking",
      "--disable-component-update",
      "--disable-sync",
      "--disable-quic",
      "--no-first-run",
      "--remote-debugging-port=0",
    ];
    const child = Bun.spawn(["chromium", ...flags, `--user-data-dir=${profile}`, "about:blank"], { stdio: ["ignore", "ignore", "ignore"] });
    const endNow = (): void => child.kill("SIGKILL");
    onCleanUp({
      end: async () => {
        endNow();
        await child.exited;
      },
      endNow,
    });
    const deadline = performance.now() + DEADLINE_MS;
    const portFile = join(profile, "DevToolsActivePort");
    let socketUrl: string | undefined;
    while (socketUrl === undefined) {
      if (child.exitCode !== null) throw new Error("chromium did not start");
      if (performance.now() > deadline) throw new Error("chromium did not start in time");
      await Bun.sleep(POLL_MS);
      const [port] = wholeLines(textOrEmpty(portFile));
      if (port === undefined) continue;
      const targets = await fetch(`http://127.0.0.1:${port}/json`).then(
        (response) => response.json() as Promise<{ type: string; webSocketDebuggerUrl: string }[]>,
        () => [],
      );
      socketUrl = targets.find(({ type }) => type === "page")?.webSocketDebuggerUrl;
    }
    const socket = new WebSocket(socketUrl);
    await new Promise((resolve, reject) => {
      socket.onopen = resolve;
      socket.onerror = reject;
    });
    const page = new BrowserPage(socket);
    for (const domain of ["Page", "Runtime", "Log"]) await page.#command(`${domain}.enable`);
    await page.resize(size);
    await page.#command("Page.navigate", { url });
    return page;
  }

  async resize({ width, height }: { width: number; height: number }): Promise<void> {
    await this.#command("Emulation.setDeviceMetricsOverride", { width, height, deviceScaleFactor: 1, mobile: false });
  }

  async prefer(scheme: "dark" | "light"): Promise<void> {
    await this.#command("Emulation.setEmulatedMedia", { features: [{ name: "prefers-color-scheme", value: scheme }] });
  }

  /** The value of an expression in the page. */
  async value(expression: string): Promise<unknown> {
    const { result } = (await this.#command("Runtime.evaluate", { expression, returnByValue: true })) as { result: { value?: unknown } };
    return result.value;
  }

  /** Waits until an expression is true. @throws Error on timeout */
  async until(expression: string, timeoutMs = DEADLINE_MS): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    while ((await this.value(expression)) !== true) {
      if (performance.now() > deadline) throw new Error(`never true in the page: ${expression}\n${this.complaints.join("\n")}`);
      await Bun.sleep(POLL_MS);
    }
  }

  async press(key: string): Promise<void> {
    const code = { Tab: 9, ArrowLeft: 37, Escape: 27, Enter: 13 }[key] ?? 0;
    const text = key === "Enter" ? { text: "\r" } : {};
    for (const type of ["keyDown", "keyUp"])
      await this.#command("Input.dispatchKeyEvent", {
        type,
        key,
        code: key,
        windowsVirtualKeyCode: code,
        ...(type === "keyDown" ? text : {}),
      });
  }

  /** A PNG of the whole page. */
  async picture(path: string): Promise<void> {
    const { data } = (await this.#command("Page.captureScreenshot", { format: "png", captureBeyondViewport: false })) as { data: string };
    writeFileSync(path, Buffer.from(data, "base64"));
  }

  async #command(method: string, params: Fields = {}): Promise<unknown> {
    const id = ++this.#lastId;
    const { promise, resolve, reject } = Promise.withResolvers<Fields>();
    const timer = setTimeout(() => reject(new Error(`${method}: no response`)), DEADLINE_MS);
    this.#waiting.set(id, resolve);
    this.#socket.send(JSON.stringify({ id, method, params }));
    const { error, result } = await promise;
    clearTimeout(timer);
    this.#waiting.delete(id);
    if (error !== undefined) throw new Error(`${method}: ${JSON.stringify(error)}`);
    return result;
  }
}
