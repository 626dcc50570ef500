-- One conditional change: all of it happens, or nothing does.
--
-- KEYS[1..g]  guards: hashes that must hold what the caller expects
-- then        s pairs of a sorted set and its meta, of which either changes
-- then        the other keys of the steps, each once
-- ARGV        g, s, then for each guard its six fields in order; '' for an absent one
-- then        msgpack: the steps, each as {command, indexes into KEYS, arguments}
-- The step `DROP set key` with the argument `member` unlinks the key if the member is not in the set.
-- The step `RENAME source target` does nothing without a source, whose last member may be removed.
-- The step `GROUPS set index members` has the updates for group_index.lua as its arguments.
-- The steps `PADD` and `PREM` are like ZADD, and ZREM of one member, for the pairs of a family.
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
local last_set = guards + 2 * tonumber(ARGV[2]) - 1
-- Redis has no empty sets, so the meta records whether a set should exist. Writing to a lost set
-- would recreate only part of it; its meta is deleted, which fails reads until it is rebuilt.
local lost = {}
for k = guards + 1, last_set, 2 do
  lost[KEYS[k]] = redis.call('EXISTS', KEYS[k]) == 0
    and redis.pcall('HMGET', KEYS[k + 1], 'populated')[1] == '1'
end
for _, step in ipairs(cmsgpack.unpack(ARGV[at])) do
  local command, indexes, arguments = step[1], step[2], step[3]
  local key, second = KEYS[indexes[1]], KEYS[indexes[2]]
  if command == 'DROP' then
    if not redis.call('ZSCORE', key, arguments[1]) then
      redis.call('UNLINK', second)
    end
  elseif command == 'GROUPS' then
    update_groups(key, second, KEYS[indexes[3]], arguments)
  elseif command == 'PADD' then
    for i = 1, #arguments, 2 do
      put_pair(key, arguments[i + 1], arguments[i])
    end
  elseif command == 'PREM' then
    put_pair(key, arguments[1])
  elseif command == 'RENAME' then
    if redis.call('EXISTS', key) == 1 then
      redis.call(command, key, second)
    end
  else
    if command == 'UNLINK' then
      lost[key] = false
    end
    redis.call(command, key, unpack(arguments))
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
