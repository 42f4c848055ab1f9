-- Appends entries to a transcript. Returns 0 if somebody else has changed the summary, or stored one of the uuids.
--
-- KEYS: the project's sessions, the session's subpaths, the id of this write, the entries, their uuids.
-- ARGV: how long the id is kept, the session, the subpath ('': the main transcript), the summary that was read,
--       the new one, then for each entry its uuid ('': none) and its JSON.
local sessions, subpaths, id, entries, uuids = unpack(KEYS)
local session, subpath = ARGV[2], ARGV[3]
if redis.call('EXISTS', id) == 1 then return 1 end
local before_ms, summary = string.match(redis.call('HGET', sessions, session) or '0 ', '^(%d+) (.*)')
if subpath == '' and summary ~= ARGV[4] then return 0 end
for i = 6, #ARGV, 2 do
    if redis.call('SISMEMBER', uuids, ARGV[i]) == 1 then return 0 end
end

begin(id, ARGV[1])
for i = 6, #ARGV, 2 do
    change('RPUSH', entries, ARGV[i + 1])
    undone_by('RPOP', entries)
    if ARGV[i] ~= '' then
        change('SADD', uuids, ARGV[i])
        undone_by('SREM', uuids, ARGV[i])
    end
end
if subpath ~= '' then
    change('SADD', subpaths, subpath)
else
    local time = redis.call('TIME')
    local now_ms = math.max(time[1] * 1000 + math.floor(time[2] / 1000), tonumber(before_ms))
    change('HSET', sessions, session, string.format('%.0f ', now_ms) .. ARGV[5])
end
return 1
