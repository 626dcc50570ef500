// Run by tests/integration/clients/test_client_tls.py.
import assert from "node:assert/strict";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { BadCertificate, Client } from "tallyring-client";
import { withCaFile } from "tallyring-client/tls";

const [caFile, agent, ...pairs] = process.argv.slice(2);
const broken = Object.fromEntries(pairs.map((pair) => pair.split("=")));
const fetch = withCaFile(caFile);

test("errors name the cause", async () => {
  await assert.rejects(new Client(agent).counter("c"), BadCertificate);
  for (const [cause, url] of Object.entries(broken)) {
    const read = new Client(url, { fetch }).request("GET", "/v1/boards", { waitMaxMs: 0 });
    await assert.rejects(read, new RegExp(cause));
  }
});

test("writes, errors, timeouts and streams work after failing over", async () => {
  const game = new Client([broken["has expired"], agent], { fetch, afterMs: 30_000 });
  await game.define("secure", { rule: "sum" });
  const after = await game.add("secure", "é", 2);
  for await (const page of game.live("secure", { after })) {
    assert.equal(page.entries[0].member, "é");
    break;
  }
  await assert.rejects(game.rank("secure", "bob"), { code: "not_ranked" });
  const lost = after.position.replace(/^[0-9a-f]+/, "1234");
  const brief = new Client(agent, { fetch, timeoutMs: 200 });
  await assert.rejects(brief.counter("c", { after: lost }), { code: "too_stale" });
});

test("requests use the changed CA file", async () => {
  const rotated = `${caFile}.rotated`;
  const other = readFileSync(caFile.replace(/ca\.pem$/, "other-ca.pem"), "utf8");
  writeFileSync(rotated, other);
  const game = new Client(agent, { fetch: withCaFile(rotated) });
  await assert.rejects(game.counter("c"), BadCertificate);
  writeFileSync(rotated, other + readFileSync(caFile, "utf8"));
  assert.equal(await game.counter("c"), 0);
  writeFileSync(rotated, other.slice(0, 200)); // an unusable file changes nothing
  assert.equal(await game.counter("c"), 0);
  rmSync(rotated);
  assert.equal(await game.counter("c"), 0);
  writeFileSync(rotated, other);
  await assert.rejects(game.counter("c"), BadCertificate);
});

test("a CA file may have a BOM and CRLF, but must contain a certificate", async () => {
  const saved = `${caFile}.saved`;
  const text = "\ufeff" + readFileSync(caFile, "utf8").replaceAll("\n", "\r\n");
  for (const encoding of ["utf8", "utf16le"]) {
    writeFileSync(saved, text, encoding);
    assert.equal(await new Client(agent, { fetch: withCaFile(saved) }).counter("c"), 0);
  }
  writeFileSync(saved, "");
  assert.throws(() => withCaFile(saved), TypeError);
});
