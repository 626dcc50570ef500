-- Shares a window's samples between processes; see samples.py. A rejected write is not an error,
-- because ranks must stay readable while Redis is full or read-only.
--
-- KEYS     the samples, and a claim that exists until they are due and while they are being replaced
-- ARGV     'put', the times to live of both keys in ms, and the samples; or
--          'get', and the time to live of a new claim
-- Returns  for 'get': the samples' time to live, the samples, and whether the caller must replace them
if ARGV[1] == 'put' then
  redis.pcall('SET', KEYS[1], ARGV[4], 'PX', ARGV[2])
  redis.pcall('SET', KEYS[2], '', 'PX', ARGV[3])
  return
end
local is_due = redis.pcall('EXISTS', KEYS[2]) ~= 1
if is_due then
  redis.pcall('SET', KEYS[2], '', 'PX', ARGV[2])
end
local ttl_ms, samples = redis.pcall('PTTL', KEYS[1]), redis.pcall('GET', KEYS[1])
if type(ttl_ms) == 'number' and type(samples) == 'string' then
  return {ttl_ms, samples, is_due}
end
return {0, '', is_due}
