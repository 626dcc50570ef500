// A message of success. It outlives the form that caused it, and stays until the URL changes.
import { html, useEffect, useLayoutEffect, useState } from "./html.js";

// Shows `text` at the top of the page that `link` leads to.
export function announce(text, link = location.hash) {
  location.hash = link;
  dispatchEvent(new CustomEvent("announce", { detail: { text, hash: location.hash } }));
}

// Returns the element of the current notice, if there is one.
export function useNotice() {
  const [notice, setNotice] = useState(null);
  useEffect(() => {
    const unmounted = new AbortController();
    const options = { signal: unmounted.signal };
    addEventListener("announce", ({ detail }) => setNotice(detail), options);
    addEventListener("hashchange", () => setNotice((shown) => (shown?.hash === location.hash ? shown : null)), options);
    return () => unmounted.abort();
  }, []);
  useLayoutEffect(() => {
    if (notice) scrollTo(0, 0);
  }, [notice]);
  return notice && html`<article class="notice" role="status">${notice.text}</article>`;
}
