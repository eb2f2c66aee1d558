/** An action that loads its implementation, and calls it with the command's arguments and options. */
export function onDemand(load: () => Promise<(...given: never[]) => unknown>): (...given: unknown[]) => Promise<void> {
  return async (...given) => {
    const implementation = await load();
    // commander appends the command itself.
    await implementation(...(given.slice(0, -1) as never[]));
  };
}
