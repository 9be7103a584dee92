"""What a Redis server does for the store: scripts, which it runs one at a time.

A server undoes nothing of a script that fails half way. So each step that may fail is tried, and what was done before
it is taken back; then the answer begins with `UNDONE`, and nothing was written. If that fails too, it is `HALFDONE`:
the same write has to be said again. The step that decides, which gives the row its new version, comes last.

Each claim and write looks whether the server still holds the store that was opened:

* `ID` has the store's id. Another one, or none, is the answer `OTHERSTORE`: the server has come back empty, or the
  address leads elsewhere.
* `CLOCK` counts claims and writes. Whoever asks says which count it has seen last. If the server's is behind it, the
  server has lost what it had acknowledged, and the answer is `OLDERSTORE`.

All keys are named in `KEYS`, as Redis asks for. Nodes of the first release work on the same rows,
with scripts that do not count.

References:
    Redis documentation, "Scripting with Lua", on atomicity and on keys.
"""

from __future__ import annotations

__all__ = [
    "CLAIM",
    "CLOCK",
    "DUE",
    "FORGET",
    "FOUND",
    "HALF",
    "ID",
    "OLDER",
    "OTHER",
    "REPLIES",
    "REPLY",
    "STATE",
    "UNDONE",
    "WAITING",
    "WRITE",
    "reply_key",
]

STATE, REPLY, REPLIES = "ringcast:state:", "ringcast:reply:", "ringcast:replies:"
"""Before a row's id: its hash; its replies, by key; their keys, by version."""
DUE, ID, CLOCK = "ringcast:due", "ringcast:id", "ringcast:clock"

OTHER, OLDER, UNDONE, HALF = "OTHERSTORE", "OLDERSTORE", "UNDONE", "HALFDONE"
"""What the answer begins with if the script was not done; see the module."""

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
if found[1] and found[2] == ARGV[3] and tonumber(found[3]) > tonumber(ARGV[4]) then return false end
local ver = redis.call('HINCRBY', KEYS[3], 'ver', 1)
redis.call('HSET', KEYS[3], 'lineage', ARGV[3], 'view', ARGV[4], 'owner', ARGV[5])
local state = redis.call('HMGET', KEYS[3], 'schema', 'payload')
return {{now, ver, state[1] or '0', state[2]}}
"""
"""`KEYS`: id, clock, row. `ARGV`: the store's id, the count that was seen, lineage, view, owner. A script that fails
here has raised the version at most, and the next claim raises it again."""

# Numbers pass through Lua as floats, exact up to 2**53; versions are compared as the text that they are kept as.
WRITE = f"""{_SAME}{_COUNT}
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
for at = 6, #KEYS do
  local name, reply, expires = unpack(ARGV, 11 + 3 * (at - 6), 13 + 3 * (at - 6))
  step({{'SET', KEYS[at], reply, 'PXAT', expires}}, {{'DEL', KEYS[at]}})
  step({{'ZADD', replies, ARGV[4], name}})  -- a name without a reply does no harm
end
if ARGV[7] == '' then step({{'ZREM', due, ARGV[8]}}) else step({{'ZADD', due, ARGV[7], ARGV[8]}}) end
if ARGV[9] == '0' then
  local old = redis.call('HMGET', row, 'payload')[1]
  step({{'HDEL', row, 'payload'}}, old and {{'HSET', row, 'payload', old}})
  step({{'HSET', row, 'ver', ARGV[4], 'op_id', ARGV[5], 'schema', ARGV[6]}})
else
  step({{'HSET', row, 'ver', ARGV[4], 'op_id', ARGV[5], 'schema', ARGV[6], 'payload', ARGV[10]}})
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
return now
"""
"""`KEYS`: id, clock, row, what is due, the row's replies, and the key of each reply to remember. `ARGV`: the store's
id, the count that was seen, the version that is replaced, the new one, op_id, schema, due or nothing, the row's id, 1
for a payload or 0 for none, the payload, and of each reply its name, itself, and when it expires, in milliseconds.

Returns the count; 0 if the row has a newer version, -1 if it has an older one or is gone."""

FORGET = """
for at = 2, #KEYS do
  redis.call('DEL', KEYS[at])
  redis.call('ZREM', KEYS[1], ARGV[at - 1])
end
"""
"""`KEYS`: the row's replies, and the key of each one to forget. `ARGV`: their names."""

FOUND = f"""{_SAME}
return redis.call('GET', KEYS[2])
"""
"""`KEYS`: id, the reply. `ARGV`: the store's id."""

WAITING = f"""{_SAME}
local now = redis.call('HMGET', KEYS[2], 'now')[1] or 0
if tonumber(now) < tonumber(ARGV[2]) then return redis.error_reply('OLDERSTORE ' .. now) end
return redis.call('ZRANGE', KEYS[3], ARGV[3], ARGV[4], 'BYSCORE', 'LIMIT', ARGV[5], ARGV[6], 'WITHSCORES')
"""
"""`KEYS`: id, clock, what is due. `ARGV`: the store's id, the count that was seen, from and to when, and which part of
it."""


def reply_key(row: str, key: str) -> str:
    """Return under which key a reply of a row is kept."""
    return f"{REPLY}{row}:{key}"
