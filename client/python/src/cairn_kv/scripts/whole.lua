-- Stands before each script that adds data, so that the script takes effect whole or not at all.
--
-- A server keeps the writes of a script that fails. A full Redis refuses only a script's first write, and only if
-- that write may add data: so such a script begins with one. Cairn 0.1 may refuse any write for lack of memory,
-- and every server refuses one that the user may not make: so the earlier writes are taken back.
local undo = {}

-- Executes a write. If the server refuses it, this undoes the script's writes and ends the script with that error.
local function change(...)
    local reply = redis.pcall(...)
    if type(reply) == 'table' and reply.err then
        for i = #undo, 1, -1 do redis.pcall(unpack(undo[i])) end
        error(reply)
    end
    return reply
end

-- Notes the command that takes the last write back.
local function undone_by(...) undo[#undo + 1] = {...} end

-- Notes the id of this write. A client sends a write again when the connection broke before the reply came.
local function begin(id, kept_ms)
    change('SET', id, '', 'PX', kept_ms)
    undone_by('DEL', id)
end

-- Gives a key a TTL, or none for '0'.
local function expire(key, ttl_ms)
    local before_ms = redis.call('PTTL', key)
    if ttl_ms ~= '0' then change('PEXPIRE', key, ttl_ms) elseif before_ms >= 0 then change('PERSIST', key) end
    if before_ms >= 0 then undone_by('PEXPIRE', key, before_ms) elseif ttl_ms ~= '0' then undone_by('PERSIST', key) end
end
