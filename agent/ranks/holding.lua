-- Which keys hold a member. Read-only.
--
-- KEYS  sorted sets, or hashes
-- ARGV  'ZMSCORE' or 'HMGET' accordingly, and the member
local holding = {}
for _, key in ipairs(KEYS) do
  if redis.call(ARGV[1], key, ARGV[2])[1] then
    holding[#holding + 1] = key
  end
end
return holding
