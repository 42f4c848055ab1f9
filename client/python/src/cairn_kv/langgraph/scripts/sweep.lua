-- Removes what no checkpoint needs any more, if nobody has written since that was found out.
--
-- It only deletes, so it works when memory is full. Two sweeps need not know of each other: what both
-- keep has all that it needs.
--
-- KEYS: the thread's data, its index.
-- ARGV: the revision that was looked at, how many members of the index go, these members, the fields
--       that go.
-- Returns 0 if somebody has written.
local data, index = KEYS[1], KEYS[2]
if (redis.call('HGET', data, 'revision') or '') ~= ARGV[1] then return 0 end
local members = tonumber(ARGV[2])
for i = 3, 2 + members do redis.call('ZREM', index, ARGV[i]) end
for i = 3 + members, #ARGV do redis.call('HDEL', data, ARGV[i]) end
if redis.call('EXISTS', index) == 0 then redis.call('DEL', data) end
return 1
