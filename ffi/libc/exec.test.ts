import { expect, test } from "bun:test";

const IMPORT = `const { prepareProgram, unblockSignals } = require(${JSON.stringify(`${import.meta.dir}/exec.ts`)});`;
/** Only a signal that is lost takes this long. */
const GIVE_UP_MS = 20_000;

/** Prints the first signal that its handlers get. */
function listener(image: string): string {
  return `
    for (const name of ["SIGINT", "SIGTERM"]) process.on(name, () => { console.log("${image}", name); process.exit(0); });
    setTimeout(() => process.exit(1), ${GIVE_UP_MS});`;
}

/** Executes `program` right after `signal` was caught. The new image runs `startUp` before it unblocks the signals. */
async function execAfter(signal: string, program: string, startUp = ""): Promise<string> {
  const after = `${IMPORT} ${listener("new")} ${startUp}; unblockSignals();`;
  const before = `${IMPORT} ${listener("old")}
    const become = prepareProgram(${JSON.stringify(program)}, ["bun", "-e", ${JSON.stringify(after)}], {}, [], ["SIGINT", "SIGTERM"]);
    process.kill(process.pid, "${signal}");
    try { become(); } catch {}`;
  return await Bun.spawn([process.execPath, "-e", before]).stdout.text();
}

test("a stop signal that is caught just before the exec reaches the new image", async () => {
  expect(await execAfter("SIGTERM", process.execPath)).toBe("new SIGTERM\n");
});

test("it also does if the new image starts slower than the alarm", async () => {
  expect(await execAfter("SIGINT", process.execPath, "Bun.sleepSync(2_100)")).toBe("new SIGTERM\n");
});

test("it reaches the old image if the exec fails", async () => {
  expect(await execAfter("SIGTERM", "/nonexistent")).toBe("old SIGTERM\n");
});
