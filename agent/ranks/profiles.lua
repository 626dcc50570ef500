-- Reads profiles of one shard; see agent/ranks/profiles.py.
--
-- KEYS     the watermark, the hash of profiles, and the string that says it should exist
-- ARGV[1]  msgpack: the members
-- Returns  a status letter followed by a JSON array with a profile or null per member:
--          C (current), S (stale: filled before a takeover), or only M (missing)
local members = cmsgpack.unpack(ARGV[1])
local tenure = redis.call('HMGET', KEYS[1], 'tenure')[1]
local filled_in = redis.call('HMGET', KEYS[2], '')[1]
if not tenure or (not filled_in and redis.call('GET', KEYS[3])) then
  return 'M'
end
local profiles = {}
for first = 1, #members, 1000 do
  local last = math.min(first + 999, #members)
  local part = redis.call('HMGET', KEYS[2], unpack(members, first, last))
  for i = 1, #part do
    profiles[first + i - 1] = part[i] or 'null'
  end
end
local status = (not filled_in or filled_in == tenure) and 'C' or 'S'
return status .. '[' .. table.concat(profiles, ',') .. ']'
