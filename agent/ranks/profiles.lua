-- Reads profiles of one shard; see agent/ranks/profiles.py. Follows lookups.lua.
--
-- KEYS     the watermark and the hash of profiles
-- ARGV[1]  msgpack: the members
-- ARGV[2]  the ring, and ARGV[3] the region, that must own the watermark
-- Returns  a status letter followed by a JSON array with a profile or null per member, or only M
local ring, region = unpack(redis.call('HMGET', KEYS[1], 'ring', 'region'))
local status = profiles_status(KEYS[1], KEYS[2])
if status == 'M' or ring ~= ARGV[2] or region ~= ARGV[3] then
  return 'M'
end
local profiles = fields_of(KEYS[2], cmsgpack.unpack(ARGV[1]))
for i = 1, #profiles do
  profiles[i] = profiles[i] or 'null'
end
return status .. '[' .. table.concat(profiles, ',') .. ']'
