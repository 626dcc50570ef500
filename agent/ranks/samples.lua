-- Shares a window's samples between processes; see samples.py. A rejected write is not an error,
-- because ranks must stay readable while Redis is full or read-only.
--
-- KEYS     the samples, and the claim to replace them
-- ARGV     'put', a time to live in ms, and the samples; or
--          'get', the time to live below which samples are due, and that of a claim
-- Returns  for 'get': the time to live, the samples unless they are due, and whether another process
--          is replacing them
if ARGV[1] == 'put' then
  redis.pcall('SET', KEYS[1], ARGV[3], 'PX', ARGV[2])
  return
end
local ttl_ms = redis.pcall('PTTL', KEYS[1])
local samples = type(ttl_ms) == 'number' and ttl_ms > tonumber(ARGV[2]) and redis.pcall('GET', KEYS[1])
if type(samples) == 'string' then
  return {ttl_ms, samples, false}
end
return {0, '', not redis.pcall('SET', KEYS[2], '', 'NX', 'PX', ARGV[3])}
