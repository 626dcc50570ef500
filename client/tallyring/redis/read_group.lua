-- The queries of read.lua within one group; docs/reference/redis.md describes the group index.
-- Sets `lost`, `total` and `holders` in `reply`; returns nil if the index is lost or lacks the grouping.
--
-- ARGV[2]  the group, or only its grouping for `find` and `list`. Sort keys travel in hexadecimal.
local function queries(meta, reply)
  local index, states, group = KEYS[5], KEYS[6], ARGV[2]
  local low = meta.order == 'low'
  local function field(name)
    return redis.call('HMGET', states, name)[1]
  end

  local position, count, has_divisions = nil, 0, false
  for grouping, mark in string.gmatch(meta.groups or '', '([^,/]+)(/?)') do
    count = count + 1
    if grouping == string.match(group, '^[^:]*') then
      position, has_divisions = count, mark == '/'
    end
  end
  local size, has_states = redis.call('ZCARD', index), field('\0') ~= false
  reply.lost = has_states ~= (size > 0) or (size == 0 and meta.populated == '1')
  if reply.lost or not position then
    return nil
  end

  local function range_of(id)
    return '[' .. id, '(' .. struct.pack('>I4', struct.unpack('>I4', id) + 1)
  end

  local id = field('\0n' .. group) or '\255\255\255\254' -- an empty range if it has no members here
  local start, stop = range_of(id)
  local total = redis.call('ZLEXCOUNT', index, start, stop)
  local base = redis.call('ZLEXCOUNT', index, '-', '(' .. id)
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

  -- The member's group. Its second result is 1 if the member has a score.
  function run.find(member)
    local key, own = entry(member)
    local has_score = #key == 8 and key ~= '\0\0\0\0\0\0\0\0'
    return {{}, has_score and 1 or 0, 0, string.match(field('\0i' .. own) or '', '^%d+:(.*)$')}
  end

  -- The grouping's next values, each as {value, ranked members, tier}.
  function run.list(after, limit)
    local prefix, sizes = '\0\0\0\0' .. group .. ':', {}
    local first, last = '(' .. prefix .. after, '(' .. prefix .. '\255'
    for i, element in ipairs(redis.call('ZRANGE', index, first, last, 'BYLEX', 'LIMIT', 0, limit)) do
      local value, its_id = string.sub(element, #prefix + 1), field('\0n' .. string.sub(element, 5))
      local members = its_id and redis.call('ZLEXCOUNT', index, range_of(its_id)) or 0
      sizes[i] = {value, members, has_divisions and string.match(value, '^(.*)/') or cjson.null}
    end
    return {{}, 0, 0, cjson.null, sizes}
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
  reply.holders = tonumber(string.match(field('\0i' .. id) or '', '^%d+'))
  return run
end
