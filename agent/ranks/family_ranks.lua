-- Presents one subboard of a family as an ordinary sorted set. Prepended to ranks.lua.

-- Returns a replacement for `redis.call`, with the commands and options that ranks.lua uses.
local function subboard_commands(label)
  local call, prefix = redis.call, 'r' .. label .. '\0'
  local start, stop = '[' .. prefix, '(r' .. label .. '\1'
  local commands, sizes = {}, {}

  -- Converts a bound of scores. No member contains the byte 255.
  local function bound(score, is_upper)
    local is_open = string.sub(score, 1, 1) == '('
    score = string.sub(score, is_open and 2 or 1)
    if score == '-inf' or score == '+inf' then
      return score == '-inf' and start or stop
    end
    return '(' .. prefix .. sort_key_of(tonumber(score)) .. (is_open ~= is_upper and '\255' or '')
  end

  local function rows_of(elements, with_scores)
    local rows, key_at, tail = {}, #prefix + 1, '\0' .. label
    for _, element in ipairs(elements) do
      rows[#rows + 1] = string.sub(element, key_at + 8) .. tail
      rows[#rows + 1] = with_scores and score_in(element, key_at) or nil
    end
    return rows
  end

  local function by_position(command, key, first, last, with_scores)
    first, last = tonumber(first), math.min(last, commands.ZCARD(key) - 1)
    if first > last then
      return {}
    end
    local skipped = command == 'ZRANGE' and call('ZLEXCOUNT', key, '-', '(' .. prefix)
      or call('ZLEXCOUNT', key, stop, '+')
    return rows_of(call(command, key, skipped + first, skipped + last), with_scores)
  end

  local function ranked_element(key, pair)
    local _, element = elements_of(pair, stored_sort_key(key, pair))
    return '(' .. element
  end

  function commands.ZCARD(key)
    sizes[key] = sizes[key] or call('ZLEXCOUNT', key, start, stop)
    return sizes[key]
  end
  function commands.ZCOUNT(key, least, greatest)
    return call('ZLEXCOUNT', key, bound(least, false), bound(greatest, true))
  end
  function commands.ZSCORE(key, pair)
    local sort_key = stored_sort_key(key, pair)
    return sort_key and score_in(sort_key, 1) or false
  end
  function commands.ZMSCORE(key, ...)
    local scores = {}
    for i, pair in ipairs({...}) do
      scores[i] = commands.ZSCORE(key, pair)
    end
    return scores
  end
  function commands.ZRANK(key, pair)
    return call('ZLEXCOUNT', key, start, ranked_element(key, pair))
  end
  function commands.ZREVRANK(key, pair)
    return call('ZLEXCOUNT', key, ranked_element(key, pair), stop)
  end
  function commands.ZREVRANGE(key, first, last, with_scores)
    return by_position('ZREVRANGE', key, first, last, with_scores)
  end
  -- After BYSCORE, the arguments are LIMIT, an offset, a count, and optionally REV and WITHSCORES.
  function commands.ZRANGE(key, first, last, option, _, offset, count, flag, last_flag)
    if option ~= 'BYSCORE' then
      return by_position('ZRANGE', key, first, last, option)
    end
    local is_reversed = flag == 'REV'
    local arguments = {bound(first, is_reversed), bound(last, not is_reversed), 'BYLEX', 'LIMIT', offset, count}
    arguments[#arguments + 1] = is_reversed and 'REV' or nil
    return rows_of(call('ZRANGE', key, unpack(arguments)), (last_flag or flag) == 'WITHSCORES')
  end

  return function(command, ...)
    return commands[command](...)
  end
end

-- Up to `count` labels of a member's pairs, from the label `first` on.
local function labels_of(key, member, first, count)
  local prefix = 'm' .. member .. '\0'
  local labels = redis.call('ZRANGE', key, '[' .. prefix .. first, '(m' .. member .. '\1', 'BYLEX', 'LIMIT', 0, count)
  for i, element in ipairs(labels) do
    labels[i] = string.sub(element, #prefix + 1, -10)
  end
  return labels
end

-- Up to `count` pairs of a label and its number of members, from the label `first` on.
local function subboard_sizes(key, first, count)
  local sizes, start = {}, '[r' .. first
  for i = 1, count do
    local element = redis.call('ZRANGE', key, start, '+', 'BYLEX', 'LIMIT', 0, 1)[1]
    if not element then
      break
    end
    local label = split_at_nul(string.sub(element, 2))
    start = '(r' .. label .. '\1'
    sizes[i] = {label, redis.call('ZLEXCOUNT', key, '[' .. element, start)}
  end
  return sizes
end

