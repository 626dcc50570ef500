/** HTTP through `fetch`, which every host has. */
import type { Http } from "./exchange.js";

/** The subset of `fetch` that the client uses. */
export type Fetch = (url: string, request: RequestInit) => Promise<Response>;

export function fetchHttp(fetch: Fetch): Http {
  return async (url, { method, headers, body }, abort) => {
    const controller = new AbortController();
    abort.listen((reason) => controller.abort(reason));
    const request: RequestInit = { method, headers, body, signal: controller.signal };
    // Browsers hide a redirect's location, so `fetch` itself must follow those that are safe.
    if (method !== "GET") {
      request.redirect = "manual";
      request.headers = new Headers(headers); // programs' own `fetch` functions may rely on this type
    }
    const response = await fetch(url, request);
    return {
      status: response.status,
      header: (name) => response.headers.get(name) ?? undefined,
      json: () => response.json(),
      text: () => response.text(),
      chunks: () => chunksOf(response.body),
      discard: async () => response.body?.cancel(),
    };
  };
}

/** Safari cannot iterate over a stream with `for await`. */
async function* chunksOf(body: ReadableStream<Uint8Array> | null): AsyncGenerator<Uint8Array> {
  if (!body) return;
  const reader = body.getReader();
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    yield value;
  }
}
