-- Runs queries on one shard of a window, atomically with its watermark and metadata.
-- read_window.lua or read_group.lua is prepended, and defines `queries`.
--
-- KEYS     watermark, window index, sorted set, metadata; then the weights, or the group index's two keys
-- ARGV[1]  JSON list of queries: a function name from `queries`, then its arguments
-- Returns  JSON. A query's result is {rows, members ahead of the target, members with a better
--          composite}. Scores travel as text, because cjson keeps only 14 digits.
local reply = {
  watermark = redis.call('HMGET', KEYS[1], 'ring', 'region', 'code', 'tenure', 'as_of'),
}
local meta, fields = {}, redis.call('HGETALL', KEYS[4])
for i = 1, #fields, 2 do
  meta[fields[i]] = fields[i + 1]
end
if not meta.b then
  reply.index = redis.call('GET', KEYS[2])
  return cjson.encode(reply)
end
reply.meta, reply.results = meta, {}
local run = queries(meta, reply)
for i, query in ipairs(run and cjson.decode(ARGV[1]) or {}) do
  reply.results[i] = run[query[1]](unpack(query, 2))
end
return cjson.encode(reply)
