import { expect, test } from "bun:test";

test("a caught signal is handled before untilSignalsHandled() resolves, even if the process stalls", async () => {
  const script = `
    const { untilSignalsHandled, untilStopped } = await import(${JSON.stringify(`${import.meta.dir}/stop-signal.ts`)});
    const stop = untilStopped();
    // After a read from a pipe, the event loop runs its timers before the listeners of signals.
    await Bun.spawn(["sh", "-c", "sleep 0.1; echo"]).stdout.getReader().read();
    process.kill(process.pid, "SIGTERM");
    const handled = untilSignalsHandled();
    Bun.sleepSync(5);
    await handled;
    console.log(stop.reason);`;
  expect(await Bun.spawn([process.execPath, "-e", script]).stdout.text()).toBe("SIGTERM\n");
});
