-- Deletes transcripts of a session. Returns 0 if the main one is to go, and a subpath would stay.
--
-- KEYS: the project's sessions, the session's subpaths, the id of this write, then the transcripts' keys.
-- ARGV: how long the id is kept, the session, then the transcripts' subpaths ('': the main one).
local sessions, subpaths, id = KEYS[1], KEYS[2], KEYS[3]
if redis.call('EXISTS', id) == 1 then return 1 end
local goes = {}
for i = 3, #ARGV do goes[ARGV[i]] = true end
if goes[''] then
    for _, subpath in ipairs(redis.call('SMEMBERS', subpaths)) do
        if not goes[subpath] then return 0 end
    end
    redis.call('HDEL', sessions, ARGV[2])
end
for i = 3, #ARGV do redis.call('SREM', subpaths, ARGV[i]) end
for i = 4, #KEYS do redis.call('DEL', KEYS[i]) end
-- Deleting must work when memory is full, though this does not.
redis.pcall('SET', id, '', 'PX', ARGV[1])
return 1
