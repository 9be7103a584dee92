"""Which writes a Redis server takes although its memory is full, so that a full store can be emptied.

A server at its ``maxmemory`` refuses each command that may need memory, unless the same script has written before. A
script therefore passes the limit by starting with a write that deletes nothing. Only what cannot pile up may do so:

* ringcast's own rows without items, which are few and small. Without them no node starts, and no lock is granted.
* A write to a queue or a kept topic that adds no more entries than it deletes. Taking an item adds to an account.
* Any other write that leaves no more bytes than it found, and the claim of a row that exists.

References:
    Redis documentation, "Scripting with Lua", on execution under low memory.
"""

from ..interfaces import Write

_OWN = '["ringcast:', "rehearsal:"
_LEDGERS = '["ringcast:Queue",', '["ringcast:Log",'
_WAITING, _FAILED = ("w", "m"), "f"
"""The key prefixes of a ledger's entries; see `queue_ledger` and `log_ledger`."""

_PASS = "redis.pcall('HDEL', KEYS[2], 'nothing')"

_IF_IT_EXISTS = f"if redis.call('HMGET', KEYS[3], 'ver')[1] then {_PASS} end"

_IF_IT_SHRINKS = f"""do
  local function size(key, field)
    local value = redis.call('HMGET', key, field)[1]
    return value and #field + #value or 0
  end
  local growth = #ARGV[10] - (ARGV[9]:match('(%d+) of') or 0)  -- that of a patch
  if ARGV[9] == '0' or ARGV[9] == '1' then
    growth = (ARGV[9] == '1' and #'payload' + #ARGV[10] or 0) - size(KEYS[3], 'payload')
  end
  local first_item = 11 + 3 * REPLIES
  for at = 11, first_item - 1, 3 do growth = growth + #ARGV[at] + #ARGV[at + 1] end
  for at = first_item, #ARGV, 3 do
    local items = KEYS[#KEYS - (#ARGV[at + 1] == 1 and 1 or 3)]
    growth = growth + (ARGV[at + 1]:sub(1, 1) == '1' and #ARGV[at] + #ARGV[at + 2] or 0) - size(items, ARGV[at])
  end
  if growth <= 0 then {_PASS} end
end"""
"""For the keys and arguments, see `scripts.WRITE`."""


def room_for_claim(row: str) -> str:
    """Return the Lua code to put before the script of a claim that a full server has refused."""
    return _PASS if row.startswith(_OWN) else _IF_IT_EXISTS


def room_for_write(write: Write) -> str:
    """Return the Lua code to put before the script of a write that a full server has refused."""
    if write.id.startswith(_LEDGERS):
        items = dict(write.items).items()
        added = sum(key.startswith(_WAITING) for key, value in items if value is not None)
        if added <= sum(key.startswith((*_WAITING, _FAILED)) for key, value in items if value is None):
            return _PASS
    elif write.id.startswith(_OWN) and not write.items:
        return _PASS
    return _IF_IT_SHRINKS.replace("REPLIES", str(len(write.replies)))
