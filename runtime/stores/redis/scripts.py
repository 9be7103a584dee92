"""The Lua scripts and key names of the Redis store.

Redis does not roll back a script that fails halfway. The write script therefore catches a failing step, undoes the
earlier steps and responds `UNDONE`. If undoing fails too, it responds `HALFDONE`, and the same write must be retried.
The step that commits, by setting the row's new version, comes last.

Each claim and write checks that the server still holds the store that was opened:

* `ID` holds the store's id. If it differs or is missing, the response is `OTHERSTORE`: the server has lost its data, or
  the address leads to another server.
* `CLOCK` counts claims and writes. The caller sends the highest count it has seen. If the server's count is lower, the
  server has lost acknowledged writes, and the response is `OLDERSTORE`.

All keys are passed in `KEYS`, as Redis requires.

References:
    Redis documentation, "Scripting with Lua", on atomicity and on keys.
"""

from ..interfaces import AFTER_ARCHIVE, ARCHIVE
from ..item_ranges import RANGE_BYTES_MAX, RANGE_ITEMS_MAX
from ..patched_payloads import PatchedPayload

STATE, REPLY, REPLIES = "ringcast:state:", "ringcast:reply:", "ringcast:replies:"
"""Key prefixes for a row's hash, for each of its replies, and for its reply index (sorted by version)."""
ITEMS, ITEM_KEYS = "ringcast:items:", "ringcast:itemkeys:"
"""Key prefixes for the hash of a row's items, and for the sorted set of their keys."""
REGISTER = "ringcast:cluster:"
"""The key prefix of a cluster's register; see `registers`."""
DUE = "ringcast:due"
ID = "ringcast:id"
CLOCK = "ringcast:clock"

OTHER, OLDER, UNDONE, HALF = "OTHERSTORE", "OLDERSTORE", "UNDONE", "HALFDONE"
"""The first word of a script's error response; see the module docstring."""

_SAME = """
local id = redis.call('GET', KEYS[1])
if id ~= ARGV[1] then return redis.error_reply('OTHERSTORE ' .. (id or 'none')) end
"""

_COUNT = """
local now = redis.pcall('HINCRBY', KEYS[2], 'now', 1)
if type(now) == 'table' then return redis.error_reply('UNDONE ' .. now.err) end
if now <= tonumber(ARGV[2]) then
  redis.call('HINCRBY', KEYS[2], 'now', -1)
  return redis.error_reply('OLDERSTORE ' .. (now - 1))
end
"""

CLAIM = f"""{_SAME}{_COUNT}
local found = redis.call('HMGET', KEYS[3], 'ver', 'lineage', 'view')
local step = 1
if not found[1] then
  found = redis.call('HMGET', KEYS[4], 'ver', 'lineage', 'view')
  step = string.format('%.0f', (found[1] or 0) + 1)
end
if found[1] and found[2] == ARGV[3] and tonumber(found[3]) > tonumber(ARGV[4]) then return false end
local ver = redis.call('HINCRBY', KEYS[3], 'ver', step)
redis.call('HSET', KEYS[3], 'lineage', ARGV[3], 'view', ARGV[4], 'owner', ARGV[5])
local state = redis.call('HMGET', KEYS[3], 'schema', 'payload')
return {{now, ver, state[1] or '0', state[2]}}
"""
"""Claim a row. If the script fails, it has at most incremented the version, which is harmless.

`KEYS`: id, clock, row, floor. `ARGV`: store id, highest count seen, generation, view, owner.
"""

# Lua numbers are floats, exact up to 2**53, so versions are tested for equality as strings.
_BEGIN_WRITE = f"""{_SAME}{_COUNT}
local row, due, replies = KEYS[3], KEYS[4], KEYS[5]
local found = redis.call('HMGET', row, 'ver', 'op_id')
if found[1] ~= ARGV[3] then
  if found[2] == ARGV[5] then return now end
  return tonumber(found[1] or 0) < tonumber(ARGV[3]) and -1 or 0
end
local steps, back = {{}}, {{}}
local function step(this, undo)
  steps[#steps + 1] = this
  back[#steps] = undo
end
local last_reply = #KEYS
"""

_CHANGE_ITEMS = """
last_reply = #KEYS - 2 * PAIRS
for at = 11 + 3 * (last_reply - 5), #ARGV, 3 do
  local key, last = ARGV[at], #ARGV[at + 1] == 1 and #KEYS or #KEYS - 2
  local items, index = KEYS[last - 1], KEYS[last]
  local old = redis.call('HMGET', items, key)[1]
  if ARGV[at + 1]:sub(1, 1) == '1' then
    step({'HSET', items, key, ARGV[at + 2]}, old and {'HSET', items, key, old} or {'HDEL', items, key})
    step({'ZADD', index, 0, key}, not old and {'ZREM', index, key})
  elseif old then
    step({'ZREM', index, key}, {'ZADD', index, 0, key})
    step({'HDEL', items, key}, {'HSET', items, key, old})
  end
end
"""

_END_WRITE = """
for at = 6, last_reply do
  local name, reply, expires = unpack(ARGV, 11 + 3 * (at - 6), 13 + 3 * (at - 6))
  step({'SET', KEYS[at], reply, 'PXAT', expires}, {'DEL', KEYS[at]})
  step({'ZADD', replies, ARGV[4], name})  -- a name without a reply does no harm
end
local was_due = redis.pcall('ZSCORE', due, ARGV[8])
local restore = type(was_due) == 'string' and {'ZADD', due, was_due, ARGV[8]}  -- a surplus entry does no harm
step(ARGV[7] == '' and {'ZREM', due, ARGV[8]} or {'ZADD', due, ARGV[7], ARGV[8]}, restore)
if ARGV[9] == '0' then
  local old = redis.call('HMGET', row, 'payload')[1]
  step({'HDEL', row, 'payload'}, old and {'HSET', row, 'payload', old})
  step({'HSET', row, 'ver', ARGV[4], 'op_id', ARGV[5], 'schema', ARGV[6]})
elseif ARGV[9] == '=' then
  step({'HSET', row, 'ver', ARGV[4], 'op_id', ARGV[5], 'schema', ARGV[6]})
else
  local payload = ARGV[10]
  if ARGV[9] ~= '1' then
    local replaced, stored_size = ARGV[9]:match('(%d+) of (%d+)')
    local old = redis.call('HMGET', row, 'payload')[1]
    if not old or #old ~= tonumber(stored_size) then return 0 end
    payload = payload .. old:sub(replaced + 1)
  end
  step({'HSET', row, 'ver', ARGV[4], 'op_id', ARGV[5], 'schema', ARGV[6], 'payload', payload})
end
for at = 1, #steps do
  local answer = redis.pcall(unpack(steps[at]))
  if type(answer) == 'table' and answer.err then
    local left = false
    for before = 1, at - 1 do
      local undone = back[before] and redis.pcall(unpack(back[before]))
      left = left or type(undone) == 'table' and undone.err
    end
    if left then return redis.error_reply('HALFDONE ' .. answer.err .. '; ' .. left) end
    return redis.error_reply('UNDONE ' .. answer.err)
  end
end
for at = 6, last_reply do  -- the index ends with its last reply. The write is committed, so errors are ignored
  local left, index_left = redis.pcall('PTTL', KEYS[at]), redis.pcall('PTTL', replies)
  if type(left) == 'number' and type(index_left) == 'number' and left > math.max(index_left, 0) then
    redis.pcall('PEXPIRE', replies, string.format('%.0f', left))
  end
end
return now
"""

WRITE = _BEGIN_WRITE + _END_WRITE
"""Write a row. Return the count, 0 if the row's version is newer, or -1 if the row is older or missing.

`KEYS`: id, clock, row, reminder index, reply index, and one key per reply.

`ARGV`: store id, highest count seen, expected version, new version, op_id, schema, due time or "", row id, the two
`payload_arguments`, and each reply's name, value and expiry time in Unix milliseconds.
"""

WRITE_ITEMS = _BEGIN_WRITE + _CHANGE_ITEMS.replace("PAIRS", "1") + _END_WRITE
"""Like `WRITE`. Further `KEYS`: items, item keys. Further `ARGV`: each item's key, 1 or 0 (delete), and value."""

WRITE_ENTRIES = _BEGIN_WRITE + _CHANGE_ITEMS.replace("PAIRS", "2") + _END_WRITE
"""Like `WRITE_ITEMS`, with the index's two `KEYS` before those of the items. An entry has 1e or 0e in `ARGV`."""

# After a write that deletes nothing, a full server lets a script go on.
_BEGIN_REMOVAL = f"""{_SAME}
redis.pcall('HDEL', KEYS[2], 'nothing'){_COUNT}"""

REMOVE_ROWS = f"""{_BEGIN_REMOVAL}
local removed = {{}}
for at = 4, #KEYS, 2 do
  local row = redis.call('HMGET', KEYS[at], 'ver', 'lineage', 'view', 'payload')
  if row[1] == ARGV[at / 2 + 1] and not row[4] and not redis.call('ZRANGE', KEYS[at + 1], 0, 0)[1] then
    local floor = redis.call('HMGET', KEYS[3], 'ver', 'lineage', 'view')
    if floor[1] and tonumber(floor[1]) > tonumber(row[1]) then row[1] = floor[1] end
    if floor[1] and floor[2] == row[2] and tonumber(floor[3]) > tonumber(row[3]) then row[3] = floor[3] end
    redis.call('HSET', KEYS[3], 'ver', row[1], 'lineage', row[2] or '', 'view', row[3] or 0, 'owner', '')
    redis.call('DEL', KEYS[at])
    removed[#removed + 1] = KEYS[at]
  end
end
return removed
"""
"""Remove empty rows. `KEYS`: id, clock, floor, each row and its item keys. `ARGV`: store id, count, the versions."""

REMOVE_ITEMS = f"""{_BEGIN_REMOVAL}
for at = 3, #KEYS, 2 do
  if redis.call('HMGET', KEYS[at], ARGV[at])[1] == ARGV[at + 1] then
    redis.call('ZREM', KEYS[at + 1], ARGV[at])
    redis.call('HDEL', KEYS[at], ARGV[at])
  end
end
"""
"""Remove items. `KEYS`: id, clock, and each one's items and item keys. `ARGV`: store id, count, each key and value."""

LEFTOVERS = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS, 2 do
  local is_empty = redis.call('HEXISTS', KEYS[at], 'payload') == 0
    and not redis.call('ZRANGE', KEYS[at + 1], '[{ARCHIVE}', '({AFTER_ARCHIVE}', 'BYLEX', 'LIMIT', 0, 1)[1]
  if is_empty
    or redis.call('ZRANGE', KEYS[at + 1], ARGV[3], '+', 'BYLEX', 'LIMIT', 0, 1)[1] then found[#found + 1] = KEYS[at] end
end
return found
"""
"""Return the rows that are empty or have receipts. `KEYS`: id, each row and its item keys. `ARGV`: …, the bound."""

READ_ROWS = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS - 1, 2 do
  local row = redis.call('HMGET', KEYS[at], 'ver', 'owner', 'op_id', 'schema', 'payload')
  if row[1] then
    row[6] = redis.call('ZSCORE', KEYS[#KEYS], KEYS[at]:sub({len(STATE) + 1}))
    if row[5] and ARGV[4] then row[5] = row[5]:sub(1, tonumber(ARGV[4])) end
    row[7], row[8] = redis.call('HMGET', KEYS[at + 1], ARGV[3])[1], KEYS[at]
    found[#found + 1] = row
  end
end
return found
"""
"""Read rows. `KEYS`: id, each row and its items, reminder index. `ARGV`: store id, highest count seen, item key.

A further argument is the number of bytes after which each payload is cut.
"""

HEADS = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS do
  local row = redis.call('HMGET', KEYS[at], 'ver', 'owner', 'op_id')
  if row[1] then
    found[#found + 1] = {{KEYS[at], row[1], row[2], row[3], redis.call('HSTRLEN', KEYS[at], 'payload')}}
  end
end
return found
"""
"""Read rows, with the size in place of the payload. `KEYS`: id, and the rows. `ARGV`: store id."""

LIST_ENTRIES = f"""{_SAME}
local found = {{}}
for at, key in ipairs(redis.call('ZRANGE', KEYS[3], ARGV[3], ARGV[4], 'BYLEX', unpack(ARGV, 5))) do
  found[at] = {{key, redis.call('HMGET', KEYS[2], key)[1]}}
end
return found
"""
"""Read entries. `KEYS`: id, items, item keys. `ARGV`: store id, highest count seen, and the rest of ZRANGE's."""

ROWS_OF_ENTRIES = f"""{_SAME}
local found = {{}}
for at = 3, #KEYS do
  found[at - 2] = redis.call('HMGET', KEYS[2], ARGV[at])[1] and redis.call('HMGET', KEYS[at], 'schema', 'payload')
end
return found
"""
"""Read the rows whose entries still exist. `KEYS`: id, items, the rows. `ARGV`: store id, count, the entries' keys."""

SIZES = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS do found[at - 1] = redis.call('HSTRLEN', KEYS[at], 'payload') end
return found
"""
"""Read the lengths of payloads. `KEYS`: id, and the rows. `ARGV`: store id."""

COUNT_ENTRIES = f"""{_SAME}
return redis.call('ZLEXCOUNT', KEYS[2], ARGV[3], ARGV[4])
"""
"""Count entries. `KEYS`: id, item keys. `ARGV`: store id, highest count seen, and the bounds."""

LIST_ITEMS = f"""{_SAME}
local found = {{}}
for at, key in ipairs(redis.call('ZRANGE', KEYS[3], ARGV[3], '+', 'BYLEX', 'LIMIT', 0, ARGV[4])) do
  found[at] = {{key, redis.call('HMGET', KEYS[2], key)[1]}}
end
return found
"""
"""Read a page of items. `KEYS`: id, items, item keys. `ARGV`: store id, highest count seen, start, limit."""

FIND_ITEMS = f"""{_SAME}
local found = {{}}
for at = 3, #ARGV do found[at - 2] = redis.call('HMGET', KEYS[2], ARGV[at])[1] end
return found
"""
"""Read items by key. `KEYS`: id, items. `ARGV`: store id, highest count seen, and the keys."""

SMALL_RANGES = f"""{_SAME}
local function read(items, item_keys, low, high)
  local keys = redis.call('ZRANGE', item_keys, low, high, 'BYLEX', 'LIMIT', 0, {RANGE_ITEMS_MAX + 1})
  if #keys > {RANGE_ITEMS_MAX} then return false end
  local range, size = {{}}, 0
  for at, key in ipairs(keys) do
    local length = redis.pcall('HSTRLEN', items, key)  -- an ACL may forbid it, and cleanup must work all the same
    if type(length) ~= 'number' then return false end
    size = size + length
    if size > {RANGE_BYTES_MAX} then return false end
    range[at] = {{key, redis.call('HMGET', items, key)[1]}}
  end
  return range
end
local found = {{}}
for at = 2, #KEYS, 2 do found[at / 2] = read(KEYS[at], KEYS[at + 1], ARGV[at + 1], ARGV[at + 2]) end
return found
"""
"""Read ranges of items. `KEYS`: id, each row's items and item keys. `ARGV`: store id, count, each range's bounds."""

WITH_STATE = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS do
  if redis.call('HEXISTS', KEYS[at], 'payload') == 1 then found[#found + 1] = KEYS[at] end
end
return found
"""
"""Return the keys of the rows that have a state. `KEYS`: id, and the rows. `ARGV`: store id."""

VERSIONS = f"""{_SAME}
local found = {{}}
for at = 2, #KEYS do found[at - 1] = redis.call('HMGET', KEYS[at], 'ver')[1] or '0' end
return found
"""
"""Read the versions of rows. `KEYS`: id, and the rows. `ARGV`: store id."""

FORGET = """
for at = 2, #KEYS do
  redis.call('DEL', KEYS[at])
  redis.call('ZREM', KEYS[1], ARGV[at - 1])
end
"""
"""Delete replies. `KEYS`: reply index, and one key per reply. `ARGV`: the replies' names."""

UNEXPIRED = f"""{_SAME}
local names = {{}}
for at = 3, #KEYS do
  if redis.call('PTTL', KEYS[at]) == -2 then
    redis.call('ZREM', KEYS[2], ARGV[at])
  else
    names[#names + 1] = ARGV[at]
  end
end
return names
"""
"""Return those of some replies that still exist, and drop the others from the index.

`KEYS`: id, reply index, and one key per reply. `ARGV`: store id, highest count seen, and the replies' names.
"""

EXPIRE = """
for at = 1, #KEYS do
  if redis.call('PTTL', KEYS[at]) == -1 then redis.call('EXPIRE', KEYS[at], ARGV[1]) end
end
"""
"""Give an expiry to those keys that have none. `ARGV`: the seconds."""

GET_REPLY = f"""{_SAME}
return redis.call('GET', KEYS[2])
"""
"""Read a reply. `KEYS`: id, reply. `ARGV`: store id."""

LIST_DUE = f"""{_SAME}
local now = redis.call('HMGET', KEYS[2], 'now')[1] or 0
if tonumber(now) < tonumber(ARGV[2]) then return redis.error_reply('OLDERSTORE ' .. now) end
local function follows(row, cursor)  -- by bytes, as the index is sorted; Lua's own order depends on the locale
  for at = 1, math.min(#row, #cursor) do
    if row:byte(at) ~= cursor:byte(at) then return row:byte(at) > cursor:byte(at) end
  end
  return #row > #cursor
end
local first = redis.call('ZCOUNT', KEYS[3], '-inf', '(' .. ARGV[3])
local high = redis.call('ZCOUNT', KEYS[3], '-inf', ARGV[3])
while first < high do
  local middle = math.floor((first + high) / 2)
  if follows(redis.call('ZRANGE', KEYS[3], middle, middle)[1], ARGV[4]) then high = middle else first = middle + 1 end
end
local stop = math.min(first + ARGV[6], redis.call('ZCOUNT', KEYS[3], '-inf', '(' .. ARGV[5]))
if stop <= first then return {{}} end
return redis.call('ZRANGE', KEYS[3], first, stop - 1, 'WITHSCORES')
"""
"""List the rows with due reminders that follow a cursor, which is found by bisection among the rows of its time.

`KEYS`: id, clock, reminder index. `ARGV`: store id, highest count seen, the cursor's time and row, end time, limit.
"""

SWAP = """
local found = redis.call('GET', KEYS[1]) or ''
if ARGV[2] == '' or found ~= ARGV[1] then return {0, found} end
redis.call('DEL', KEYS[1])  -- after a write, a full server lets a script go on
redis.call('SET', KEYS[1], ARGV[2])
return {1, found}
"""
"""Read a register, and replace its value. `KEYS`: the register. `ARGV`: the expected and the new value, or ""."""


def payload_arguments(payload: bytes | None) -> tuple[str, bytes]:
    """Return what `WRITE` is to do with the row's payload, and the bytes that it needs for that."""
    if payload is None:
        return "0", b""
    if type(payload) is not PatchedPayload:
        return "1", payload
    if payload.is_unchanged:
        return "=", b""
    return f"{payload.replaced} of {payload.stored_size}", payload.prefix


def reply_key(row: str, key: str) -> str:
    """Return the Redis key of a row's stored reply."""
    return f"{REPLY}{row}:{key}"
