-- Writes to a thread: all of it or nothing.
--
-- KEYS: the thread's data, its index, the id of this write.
-- ARGV: how long the id is kept, the thread's deadline (0: as it is), its new revision,
--       two lists, a member of the index, and two lists more. Each is behind its length:
--       blobs that the client has not sent, as they should be here; fields with the values they must
--       have ('': absent); fields with what is appended to them; fields with their values.
local data, index, id = KEYS[1], KEYS[2], KEYS[3]
if redis.call('EXISTS', id) == 1 then return 'done' end

local at = 4
local function list(width)
    local from = at + 1
    at = from + tonumber(ARGV[at]) * width
    return from, at - 1
end

local from, to = list(1)
for i = from, to do
    if redis.call('HEXISTS', data, ARGV[i]) == 0 then return 'missing' end
end
from, to = list(2)
for i = from, to, 2 do
    if (redis.call('HGET', data, ARGV[i]) or '') ~= ARGV[i + 1] then return 'changed' end
end

begin(id, ARGV[1])
if change('ZADD', index, 0, ARGV[at]) == 1 then undone_by('ZREM', index, ARGV[at]) end
at = at + 1

-- Fields that have a value get their new ones by the last write, so that undoing never needs memory.
local replaced = {}
local function set(name, value)
    if change('HSETNX', data, name, value) == 1 then
        undone_by('HDEL', data, name)
    elseif redis.call('HGET', data, name) ~= value then
        replaced[#replaced + 1] = name
        replaced[#replaced + 1] = value
    end
end

from, to = list(2)
for i = from, to, 2 do set(ARGV[i], (redis.call('HGET', data, ARGV[i]) or '') .. ARGV[i + 1]) end
from, to = list(2)
for i = from, to, 2 do set(ARGV[i], ARGV[i + 1]) end
-- A count would be equal in two branches that have written equally often.
set('revision', ARGV[3])
if ARGV[2] ~= '0' then
    expire(data, ARGV[2])
    expire(index, ARGV[2])
end
if #replaced > 0 then change('HSET', data, unpack(replaced)) end
return 'done'
