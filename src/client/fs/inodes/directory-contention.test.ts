import { expect, spyOn, test } from "bun:test";
import { DirectoryContention } from "./directory-contention.ts";

test.each([
  ["end a directory's contention after a pause", 300, false],
  ["leave a busy mount without a lease", 3, true],
])("two changes in a row %s", (_, pauseMs, isOn) => {
  using clock = spyOn(performance, "now").mockReturnValue(0);
  const contention = new DirectoryContention();
  contention.renew();
  contention.ownChange(5);
  clock.mockReturnValue(pauseMs);
  contention.ownChange(9);
  expect(contention.isOn).toBe(true);
  contention.ownChange(10);
  expect(contention.isOn).toBe(isOn);
});
