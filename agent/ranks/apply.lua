-- One conditional change: all of it happens, or nothing does.
--
-- KEYS[1..g]  guards: hashes that must hold what the caller expects
-- then        s pairs of a sorted set and its meta, of which either changes
-- ARGV        g, s, then for each guard its six fields in order; '' for an absent one
-- then steps  command, number of its keys (1 to 3), number of its arguments, the arguments;
--             their keys are the KEYS that follow, in order
-- The step `PACKED key` has a command and its packed arguments, which are cheaper to send.
-- The step `DROP set key` with the argument `member` unlinks the key if the member is not in the set.
-- The step `RENAME source target` does nothing without a source, whose last member may be removed.
-- The step `GROUPS set index members` has one argument: packed updates for group_index.lua.
-- Returns 1, or 0 where a guard does not hold.
local guards = tonumber(ARGV[1])
local at = 3
for g = 1, guards do
  local found = redis.call('HMGET', KEYS[g], 'ring', 'region', 'agent', 'log', 'lsn', 'batch')
  for f = 1, 6 do
    if (found[f] or '') ~= ARGV[at] then
      return 0
    end
    at = at + 1
  end
end
local key = guards + 2 * tonumber(ARGV[2]) + 1
local last_set = key - 2
-- Redis has no empty sets, so the meta records whether a set should exist. Writing to a lost set
-- would recreate only part of it; its meta is deleted, which fails reads until it is rebuilt.
local lost = {}
for k = guards + 1, last_set, 2 do
  lost[KEYS[k]] = redis.call('EXISTS', KEYS[k]) == 0
    and redis.pcall('HMGET', KEYS[k + 1], 'populated')[1] == '1'
end
local last = #ARGV
while at <= last do
  local command, keys, arguments = ARGV[at], ARGV[at + 1], tonumber(ARGV[at + 2])
  local first = at + 3
  at = first + arguments
  if command == 'DROP' then
    if not redis.call('ZSCORE', KEYS[key], ARGV[first]) then
      redis.call('UNLINK', KEYS[key + 1])
    end
    key = key + 2
  elseif command == 'GROUPS' then
    update_groups(KEYS[key], KEYS[key + 1], KEYS[key + 2], cmsgpack.unpack(ARGV[first]))
    key = key + 3
  elseif keys == '2' then
    if redis.call('EXISTS', KEYS[key]) == 1 then
      redis.call(command, KEYS[key], KEYS[key + 1])
    end
    key = key + 2
  elseif command == 'PACKED' then
    redis.call(ARGV[first], KEYS[key], unpack(cmsgpack.unpack(ARGV[first + 1])))
    key = key + 1
  else
    if command == 'UNLINK' then
      lost[KEYS[key]] = false
    end
    redis.call(command, KEYS[key], unpack(ARGV, first, at - 1))
    key = key + 1
  end
end
for k = guards + 1, last_set, 2 do
  local meta = redis.pcall('HMGET', KEYS[k + 1], 'b', 'populated')
  local populated = tostring(redis.call('EXISTS', KEYS[k]))
  if lost[KEYS[k]] then
    redis.call('UNLINK', KEYS[k + 1])
  elseif meta[1] and meta[2] ~= populated then
    redis.call('HSET', KEYS[k + 1], 'populated', populated)
  end
end
return 1
