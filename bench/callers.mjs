// The ways in which a Node.js game server makes the game's calls. callers.py is its twin, and
// defines the setup.
import { randomUUID } from "node:crypto";
import http from "node:http";
import { Client } from "../client/typescript/dist/tallyring.js";

const NEIGHBORS = 2;
const PAGE_LIMIT = 100;

const player = (setup) => `m${String(Math.floor(Math.random() * setup.players)).padStart(8, "0")}`;

function typescriptClient(setup) {
  const game = new Client(setup.url);
  const pageOptions = { limit: PAGE_LIMIT };
  if (setup.page_age_s) pageOptions.maxAgeMs = 1000 * setup.page_age_s;
  return {
    add: () => game.add(setup.board, player(setup), 1),
    rank: () => game.rank(setup.board, player(setup), { around: NEIGHBORS }),
    top: () => game.top(setup.board, pageOptions),
    close: () => game.close(),
  };
}

function bareHttp(setup) {
  const { hostname, port } = new URL(setup.url);
  const agent = new http.Agent({ keepAlive: true, maxSockets: setup.concurrency });
  const entriesPath = `/v1/boards/${setup.board}/entries`;

  async function send(method, path, body) {
    const headers = body && { "Content-Type": "application/json" };
    const text = await new Promise((resolve, reject) => {
      const request = http.request({ agent, hostname, port, method, path, headers }, (response) => {
        const chunks = [];
        response.on("data", (chunk) => chunks.push(chunk));
        response.on("error", reject);
        response.on("end", () => {
          if (response.statusCode === 200) resolve(Buffer.concat(chunks).toString());
          else reject(new Error(`status ${response.statusCode}`));
        });
      });
      request.on("error", reject);
      request.end(body);
    });
    return JSON.parse(text);
  }

  function add() {
    const entry = { member: player(setup), add: 1, key: randomUUID(), at: Date.now() };
    return send("POST", entriesPath, JSON.stringify(entry));
  }

  const top = () => send("GET", `${entriesPath}?limit=${PAGE_LIMIT}`);
  return {
    add,
    rank: () => send("GET", `${entriesPath}/${player(setup)}?neighbors=${NEIGHBORS}`),
    top: setup.page_age_s === null ? top : shared(top, 1000 * setup.page_age_s),
    close: () => agent.destroy(),
  };
}

/** Share a read while it is in flight, and until `ageMs` after it began. */
function shared(read, ageMs) {
  let page;
  let isInFlight = false;
  let expiresMs = 0;
  return () => {
    if (!isInFlight && performance.now() >= expiresMs) {
      isInFlight = true;
      expiresMs = performance.now() + ageMs;
      page = read().finally(() => (isInFlight = false));
    }
    return page;
  };
}

export const CALLERS = { typescript: typescriptClient, "node-http": bareHttp };
