-- Reads profiles of one shard; see agent/ranks/profiles.py.
--
-- KEYS     the watermark and the hash of profiles
-- ARGV[1]  msgpack: the members
-- ARGV[2]  the ring, and ARGV[3] the region, that must own the watermark
-- Returns  a status letter followed by a JSON array with a profile or null per member:
--          C (current), S (stale: filled before a takeover), or only M (missing)
local members = cmsgpack.unpack(ARGV[1])
local tenure, ring, region, is_used =
  unpack(redis.call('HMGET', KEYS[1], 'tenure', 'ring', 'region', 'profiles'))
local filled_in = redis.call('HMGET', KEYS[2], '')[1]
if not tenure or ring ~= ARGV[2] or region ~= ARGV[3] or (is_used and not filled_in) then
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
