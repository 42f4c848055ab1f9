-- Removes what no checkpoint needs any more, if nobody has written since that was found out.
--
-- It needs only deletes, so it works when memory is full. Two sweeps need not know of each other: what both
-- keep has all that it needs.
--
-- KEYS: the thread's data, its index.
-- ARGV: the revision that was looked at, how many members of the index go, these members, the fields
--       that go.
-- Returns 0 if somebody has written.
local data, index = KEYS[1], KEYS[2]
local revision = redis.call('HGET', data, 'revision') or ''
if tonumber(revision) ~= tonumber(ARGV[1]) then return 0 end
local members = tonumber(ARGV[2])
for i = 3, 2 + members do redis.call('ZREM', index, ARGV[i]) end
for i = 3 + members, #ARGV do redis.call('HDEL', data, ARGV[i]) end
if redis.call('EXISTS', index) == 0 then
    redis.call('DEL', data)
elseif #ARGV > 2 and revision == ARGV[1] and revision ~= '' then
    -- A branch may rely on the removed blobs. The same number in another text makes its merge notice.
    redis.pcall('HSET', data, 'revision', '0' .. revision)
end
return 1
