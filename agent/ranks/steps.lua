-- Names the fields of Step, StepResult and Slice in steps.py, which are packed as arrays.
local OWN_KEY, SLICES, TIED, HAS_WHOLE_TIES, NEEDS_NO_SORTING = 1, 3, 4, 8, 9 -- of a part
local SHARD, POSITION, BETTER, ROWS = 1, 2, 3, 4 -- of a slice

-- `home` becomes that shard's set, or nil if this call has none for it.
local function step_of(fields, by_shard)
  local kind, home, subject, above, below, score, tie, group, tie_rows_max, label =
    unpack(fields, 1, 10)
  return {kind = kind, home = by_shard[home], subject = subject, above = above, below = below,
    score = score, tie = tie, group = group, tie_rows_max = tie_rows_max, label = label}
end
