import type { PageColumn, PageTable } from "./page-data.ts";

type Column<Item> = readonly [name: string, unit: PageColumn["unit"], cell: (item: Item, index: number) => string | number | null];

/** The content of a dashboard's table with one row for each item. */
export function tabulate<Item>(items: readonly Item[], columns: readonly Column<Item>[]): Pick<PageTable, "columns" | "rows"> {
  return {
    columns: columns.map(([name, unit]) => ({ name, unit })),
    rows: items.map((item, index) => columns.map(([, , cell]) => cell(item, index))),
  };
}
