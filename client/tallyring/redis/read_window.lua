-- The queries of read.lua on a whole window. Sets `reply.total`.
local function queries(meta, reply)
  local set = meta.weights and KEYS[5] or KEYS[3]
  local low = meta.order == 'low'
  local RANGE, RANK = low and 'ZRANGE' or 'ZREVRANGE', low and 'ZRANK' or 'ZREVRANK'

  local function rows(first, stop)
    first = math.max(first, 0)
    return stop > first and redis.call(RANGE, set, first, stop - 1, 'WITHSCORES') or {}
  end

  local function count_better(composite)
    local bound = '(' .. composite
    return redis.call('ZCOUNT', set, low and '-inf' or bound, low and bound or '+inf')
  end

  -- Lua's `<` follows the server's locale; sorted sets compare bytes.
  local function is_less(a, b)
    local i = 1
    while i <= #a and a:byte(i) == b:byte(i) do
      i = i + 1
    end
    return (a:byte(i) or -1) < (b:byte(i) or -1)
  end

  local run = {}

  function run.page(offset, limit)
    return {rows(offset, offset + limit), offset, 0}
  end

  function run.member(member, around)
    local position = redis.call(RANK, set, member)
    if not position then
      return {{}, 0, 0}
    end
    local composite = redis.call('ZSCORE', set, member)
    return {
      around == 0 and {member, composite} or rows(position - around, position + around + 1),
      position,
      meta.ties == 'shared' and count_better(composite) or 0,
    }
  end

  -- Locates a row of any shard. It is encoded here because `b` and `epoch_ms` differ by shard.
  function run.locate(score, reached_ms, member, before, after)
    local span, tie = 2 ^ meta.b, 0
    if span > 1 then
      tie = math.floor((reached_ms - meta.epoch_ms) / meta.tick_ms)
      if (meta.ties == 'last') == low then
        tie = span - 1 - tie
      end
    end
    local clamped = math.max(0, math.min(tie, span - 1))
    local composite = string.format('%.17g', score * span + clamped)
    local better = count_better(composite)
    local first, stop = better, better + redis.call('ZCOUNT', set, composite, composite)
    while first < stop do
      local middle = math.floor((first + stop) / 2)
      local other = redis.call(RANGE, set, middle, middle)[1]
      local less = clamped < tie or (clamped == tie and is_less(other, member))
      if other ~= member and less == low then
        first = middle + 1
      else
        stop = middle
      end
    end
    return {rows(first - before, first + after), first, better}
  end

  function run.among(members)
    local ranked = {}
    for _, member in ipairs(members) do
      local composite = redis.call('ZSCORE', set, member)
      if composite then
        ranked[#ranked + 1] = member
        ranked[#ranked + 1] = composite
      end
    end
    return {ranked, 0, 0}
  end

  reply.total = redis.call('ZCARD', set)
  return run
end
