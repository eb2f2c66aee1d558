/** The dashboards of a mount and a node, in a browser. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { BrowserPage } from "../support/monitoring/browser.ts";

const WIDE = { width: 1180, height: 1260 };
const NARROW = { width: 400, height: 900 };
const SECRET_NAME = "name-that-nobody-may-see";

let node: TestNode;
let mount: TestMount;
let nodePort = 0;
let mountPort = 0;
beforeAll(async () => {
  [nodePort, mountPort] = [await freePort(), await freePort()];
  node = await TestNode.start({ args: ["--http", String(nodePort)] });
  mount = await TestMount.mount(node, { args: ["-o", `http=${mountPort},cache_l1_max=64M`] });
});
afterAll(cleanUp);

async function work(): Promise<void> {
  const file = join(mount.path, SECRET_NAME, "file");
  await runOk("mkdir", ["-p", join(mount.path, SECRET_NAME)]);
  await runOk("dd", ["if=/dev/urandom", `of=${file}`, "bs=1M", "count=4", "conv=fsync"]);
  // Drops the file from the page cache (dd(1)).
  await runOk("dd", [`if=${file}`, "iflag=nocache", "count=0"]);
  await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M"]);
}

/** The layout fits a phone: the page is never wider than the window. */
const FITS = "document.documentElement.scrollWidth <= innerWidth";
const LINES = "document.querySelectorAll('.uplot canvas').length";
/** The first chart's legend shows a rate. A rate needs two samples, so right after loading one of them is from the server's history. */
const HAS_RATE = "/written:?\\s*[\\d.]+ \\S+\\/s/.test(document.querySelector('.u-legend').textContent)";
/** Collects the labels of the time axes in `drawings`, one list for each time that a chart is drawn. */
const RECORD_TIME_LABELS = `{
  window.drawings = [[]];
  const canvas = CanvasRenderingContext2D.prototype;
  const { clearRect, fillText } = canvas;
  canvas.clearRect = function (...args) { drawings.push([]); clearRect.apply(this, args); };
  canvas.fillText = function (text, ...args) { if (text.includes(":")) drawings.at(-1).push(text); fillText.call(this, text, ...args); };
}`;

test("a mount's dashboard draws its charts, names no file, fits a phone, and can be used by keyboard", async () => {
  await work();
  expect((await kiseki(["stage", "--dataset", `/${SECRET_NAME}`, "--cache-dir", mount.cacheDir])).status).toBe(0);
  const page = await BrowserPage.open(`http://127.0.0.1:${mountPort}/`, WIDE);
  await page.until(`${LINES} === 4`);
  expect(await page.value(HAS_RATE)).toBe(true);
  await page.value(RECORD_TIME_LABELS);
  expect(await page.value("document.getElementById('health').textContent")).toBe("All is well.");
  await work();
  const text = String(await page.value("document.body.innerText"));
  expect(text).toContain(mount.path);
  expect(text).toMatch(/complete\s+1\s+[\d.]+ MiB/);
  expect(text).not.toContain(SECRET_NAME);
  expect(text).toMatch(/\nchange\s+[1-9]/);
  expect(text).not.toMatch(/commit|keyList/);
  await page.until("drawings.filter((labels) => labels.length > 1).length >= 8");
  expect(await page.value("drawings.filter((labels) => new Set(labels).size < labels.length)")).toEqual([]);

  await page.resize(NARROW);
  await page.until(FITS);
  await page.until("document.querySelector('.uplot').offsetWidth < 400");

  // Skip link, theme, first chart.
  for (let i = 0; i < 3; i++) await page.press("Tab");
  expect(await page.value("document.activeElement.getAttribute('aria-label')")).toBe("Throughput: chart");
  await page.press("ArrowLeft");
  await page.until("/Time:?\\s*\\d\\d:\\d\\d:\\d\\d/.test(document.querySelector('.u-legend').textContent)");
  await page.press("Escape");
  await page.until("/Time:?\\s*now/.test(document.querySelector('.u-legend').textContent)");
  expect(page.complaints).toEqual([]);
});

test("a node's dashboard lists tenants, namespaces and clients, follows the system's dark mode, and reports an unreachable node", async () => {
  const admin = [...(await mountArguments(node)), "--ca", join(node.dataDir, "pki")];
  await runOk(KISEKI, ["namespace", "create", "climate", "--mode", "2770", "--bytes", "10T", "--inodes", "20", ...admin]);
  await runOk(KISEKI, ["namespace", "create", "genomics", "--bytes", "50T", "--inodes", "5M", ...admin]);
  const climate = await TestMount.mount(node, { namespace: "climate" });
  await runOk("bash", ["-ec", "for i in {1..18}; do seq $i 50000 > $i; done"], { cwd: climate.path });
  await climate.unmount();
  const page = await BrowserPage.open(`http://localhost:${nodePort}/`, WIDE);
  await page.prefer("dark");
  await page.until(`${LINES} === 4`);
  expect(await page.value(HAS_RATE)).toBe(true);
  await page.until("document.documentElement.dataset.theme === 'dark'");
  expect(await page.value("[...document.querySelectorAll('#tables h2')].map((title) => title.textContent).join()")).toBe(
    "Tenants,Namespaces,Clients",
  );
  expect(await page.value("document.querySelector('#tables td').textContent")).toBe("t");
  expect(await page.value("document.querySelector('#tables .bad').parentElement.innerText")).toMatch(/^t\s+climate\s+95 %, nearly full\s/);
  expect(page.complaints).toEqual([]);
  await page.value("document.getElementById('theme').click()");
  await page.until("document.documentElement.dataset.theme === 'light'");
  await mount.unmount();
  await node.stop();
  await page.until("document.getElementById('health').dataset.state === 'bad'");
});

test("a dashboard that other machines can reach requires a token, and prompts for it", async () => {
  const port = await freePort();
  const own = await TestNode.start();
  const point = mountpoint();
  const command = ["mount", point, ...(await mountArguments(own)), "--cache-dir", tempDirectory(), "--http", `0.0.0.0:${port}`];
  const refused = await kiseki(command);
  expect(refused).toMatchObject({ status: 1 });
  expect(refused.stderr).toBe(
    "kiseki: http: 0.0.0.0 can be reached from other machines: give a token file or a certificate, or use 127.0.0.1\n",
  );
  expect(isMounted(point)).toBe(false);

  const token = "0123456789abcdef0123";
  const file = join(tempDirectory(), "token");
  writeFileSync(file, `${token}\n`, { mode: 0o600 });
  expect(statSync(file).mode & 0o77).toBe(0);
  expect(await kiseki([...command, "--http-token-file", file])).toMatchObject({ status: 0, stderr: "" });
  for (const path of ["", "data", "history", "metrics", "page.js"]) {
    const url = `http://127.0.0.1:${port}/${path}`;
    const without = await fetch(url);
    expect(without.status).toBe(401);
    expect(without.headers.get("www-authenticate")).toStartWith("Basic ");
    const response = await fetch(url, { headers: { authorization: `Bearer ${token}` } });
    expect(response.status).toBe(200);
    expect(response.headers.get("content-security-policy")).toContain("default-src 'none'");
  }
  expect((await kiseki(["umount", point])).status).toBe(0);
});

test("over HTTPS an operator's certificate is accepted, and a tenant's or a revoked one is refused", async () => {
  const [directory, port, mountPort] = [tempDirectory(), await freePort(), await freePort()];
  // The node starts first, because its directory has the CA.
  const own = await TestNode.start();
  const ca = ["--ca", join(own.dataDir, "pki")];
  const [page, alice] = [join(directory, "page.pem"), join(directory, "alice.pem")];
  expect(await kiseki(["certificate", "page", "localhost", "127.0.0.1", ...ca, "--out", page])).toMatchObject({ status: 0, stderr: "" });
  const made = await kiseki(["certificate", "operator", "alice", ...ca, "--out", alice]);
  expect(made.stdout).toContain(`openssl pkcs12 -export -in ${alice} -out alice.p12`);
  expect(statSync(alice).mode & 0o777).toBe(0o600);
  await runOk("openssl", ["pkcs12", "-export", "-in", alice, "-out", join(directory, "alice.p12"), "-passout", "pass:x"]);
  const { cert, key } = JSON.parse(readFileSync(await own.credentials("t"), "utf8")) as { cert: string; key: string };
  const tenant = join(directory, "tenant.pem");
  writeFileSync(tenant, key + cert);

  const status = async (url: string, ...args: string[]): Promise<string> => {
    const { stdout } = await run("curl", ["-s", "-o", join(directory, "response"), "-w", "%{http_code}", "--cacert", alice, ...args, url]);
    return stdout;
  };
  const onPort = async (at: number): Promise<void> => {
    const url = `https://localhost:${at}`;
    for (const path of ["/", "/data", "/metrics", "/page.js"]) expect(await status(url + path, "--cert", alice)).toBe("200");
    expect(await status(url, "--cert-type", "P12", "--cert", `${join(directory, "alice.p12")}:x`)).toBe("200");
    expect(await status(url, "--cert", alice, "-H", "Sec-Fetch-Site: cross-site")).toBe("403");
    expect(await status(url, "--cert", tenant)).toBe("403");
    expect(readFileSync(join(directory, "response"), "utf8")).toContain("kiseki certificate operator");
    expect(await status(url)).toBe("000");
  };
  const point = mountpoint();
  const mounting = ["mount", point, ...(await mountArguments(own)), "--cache-dir", tempDirectory()];
  expect(await kiseki([...mounting, "-o", `http=0.0.0.0:${mountPort},http_certificate=${page}`])).toMatchObject({ status: 0, stderr: "" });
  await onPort(mountPort);
  // The new mount process keeps the port.
  await runOk(KISEKI, ["mount", "--replace", point]);
  await onPort(mountPort);
  expect((await kiseki(["umount", point])).status).toBe(0);

  const token = join(directory, "token");
  writeFileSync(token, "0123456789abcdef0123\n", { mode: 0o600 });
  await own.restart("SIGTERM", ["--http", `0.0.0.0:${port}`, "--http-certificate", page, "--http-token-file", token]);
  const url = `https://localhost:${port}`;
  // The node serves mounts a moment before it serves its dashboard.
  while ((await status(url, "--cert", alice)) !== "200") await Bun.sleep(200);
  expect(await status(url)).toBe("401");
  expect(await status(url, "-H", "Authorization: Bearer 0123456789abcdef0123")).toBe("200");
  const serial = /serial (\w+)/.exec(made.stdout)?.[1] ?? "";
  expect((await kiseki(["certificate", "revoke", serial, ...ca])).status).toBe(0);
  while ((await status(url, "--cert", alice)) !== "401") await Bun.sleep(200);
});
