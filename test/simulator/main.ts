/** The simulator's entry point: docs/internals/SIMULATOR.md. */
import "./runtime/install.ts";

const { command } = await import("./command.ts");
process.exit(await command(process.argv.slice(2)));
