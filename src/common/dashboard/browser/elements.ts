/** Creates the dashboard's elements. Their content is always text, never markup. */

export function make<K extends keyof HTMLElementTagNameMap>(tag: K, content = "", className = ""): HTMLElementTagNameMap[K] {
  const element = document.createElement(tag);
  element.textContent = content;
  if (className !== "") element.className = className;
  return element;
}

/** The title of a chart or table, with a label for what it covers. */
export function heading(title: string, scope?: string): HTMLElement {
  const element = make("h2", title);
  if (scope !== undefined) element.append(" ", make("span", scope, "scope"));
  return element;
}
