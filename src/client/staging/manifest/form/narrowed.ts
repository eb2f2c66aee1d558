/** The same number, which the engine then holds as an integer if it can. As a double it would slow down the code that indexes with it. */
export function narrowed(value: number): number {
  return (value | 0) === value ? value | 0 : value;
}
