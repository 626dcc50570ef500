-- As read.lua, within one group. docs/reference/redis.md describes the group index.
--
-- KEYS     watermark, window index, sorted set, metadata, and the group index's set and hash
-- ARGV     JSON list of queries; the group, or only its grouping for the query `find`
-- Returns  JSON. Sort keys travel in hexadecimal.
local index, states, group = KEYS[5], KEYS[6], ARGV[2]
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
local low = meta.order == 'low'
local function field(name)
  return redis.call('HMGET', states, name)[1]
end

local position, count = nil, 0
for grouping in string.gmatch(meta.groups or '', '([^,/]+)') do
  count = count + 1
  position = grouping == string.match(group, '^[^:]*') and count or position
end
local size, has_states = redis.call('ZCARD', index), field('\0') ~= false
reply.meta, reply.results = meta, {}
reply.lost = has_states ~= (size > 0) or (size == 0 and meta.populated == '1')
if reply.lost or not position then
  return cjson.encode(reply)
end

local id = field('\0n' .. group) or '\255\255\255\254' -- an empty range if it has no members here
local start, stop = '[' .. id, '(' .. struct.pack('>I4', struct.unpack('>I4', id) + 1)
local total, base = redis.call('ZLEXCOUNT', index, start, stop), redis.call('ZLEXCOUNT', index, '-', '(' .. id)
base = low and base or size - base - total

local function rows(first, after)
  first, after = math.max(first, 0), math.min(after, total)
  local flat = {}
  if after > first then
    local command = low and 'ZRANGE' or 'ZREVRANGE'
    for i, element in ipairs(redis.call(command, index, base + first, base + after - 1)) do
      flat[2 * i - 1] = string.sub(element, 13)
      flat[2 * i] = string.format(string.rep('%02x', 8), string.byte(element, 5, 12))
    end
  end
  return flat
end

-- The rows before a member's; without a member, those with a better sort key.
local function count_before(key, member)
  if low then
    return redis.call('ZLEXCOUNT', index, start, '(' .. id .. key .. (member or ''))
  end
  return redis.call('ZLEXCOUNT', index, '(' .. id .. key .. (member or '\255'), stop)
end

-- A ranked member's sort key and group ID.
local function entry(member)
  local state = field(member) or ''
  local key, own = string.sub(state, 1, 8), string.sub(state, 5 + 4 * position, 8 + 4 * position)
  return key, key ~= '\0\0\0\0\0\0\0\0' and own or ''
end

local run = {}

function run.find(member)
  local _, own = entry(member)
  return {{}, 0, 0, string.match(field('\0i' .. own) or '', '^%d+:(.*)$')}
end

function run.page(offset, limit)
  return {rows(offset, offset + limit), offset, 0}
end

function run.member(member, around)
  local key, own = entry(member)
  if own ~= id then
    return {{}, 0, 0}
  end
  local ahead = count_before(key, member)
  return {rows(ahead - around, ahead + around + 1), ahead, count_before(key)}
end

function run.locate(digits, member, before, after)
  local key = string.gsub(digits, '..', function(pair) return string.char(tonumber(pair, 16)) end)
  local ahead = count_before(key, member)
  return {rows(ahead - before, ahead + after), ahead, count_before(key)}
end

reply.total = total
for i, query in ipairs(cjson.decode(ARGV[1])) do
  reply.results[i] = run[query[1]](unpack(query, 2))
end
return cjson.encode(reply)
