-- Reads and writes a family's sorted set; family_index.py describes its layout. Prepended to scripts
-- that do so.

local function sort_key_of(score)
  local high = math.floor(score / 2 ^ 32)
  return struct.pack('>I4I4', high + 2 ^ 31, score - high * 2 ^ 32)
end

-- The score as text, as Redis would return it.
local function score_in(element, position)
  local high, low = struct.unpack('>I4I4', element, position)
  return string.format('%.0f', (high - 2 ^ 31) * 2 ^ 32 + low)
end

local function split_at_nul(text)
  local at = string.find(text, '\0', 1, true)
  return string.sub(text, 1, at - 1), string.sub(text, at + 1)
end

local function elements_of(pair, sort_key)
  local member, label = split_at_nul(pair)
  return 'm' .. pair .. '\0' .. sort_key, 'r' .. label .. '\0' .. sort_key .. member
end

-- Nil if the pair is not ranked.
local function stored_sort_key(key, pair)
  local element = redis.call('ZRANGE', key, '[m' .. pair .. '\0', '(m' .. pair .. '\1', 'BYLEX', 'LIMIT', 0, 1)[1]
  return element and string.sub(element, -8)
end

-- Sets a pair's score or, without one, removes the pair.
local function put_pair(key, pair, score)
  local old, new = stored_sort_key(key, pair), score and sort_key_of(tonumber(score))
  if new and new ~= old then
    local by_member, by_rank = elements_of(pair, new)
    redis.call('ZADD', key, 0, by_member, 0, by_rank)
  end
  if old and new ~= old then
    redis.call('ZREM', key, elements_of(pair, old))
  end
end

