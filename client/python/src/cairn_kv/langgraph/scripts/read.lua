-- Reads checkpoints with their pending writes, newest first.
--
-- KEYS: the thread's data, its index.
-- ARGV: the thread's new deadline (0: as it is), how many checkpoints from each range, then the
--       ranges of the index, each as its end and its beginning.
-- Returns for each checkpoint its member of the index, its record and a list of its writes.
local data, index = KEYS[1], KEYS[2]
-- A snapshot, a replica or a full server may refuse the new deadline, and is read all the same.
if ARGV[1] ~= '0' and redis.pcall('PEXPIRE', data, ARGV[1]) == 1 then redis.pcall('PEXPIRE', index, ARGV[1]) end

local function writes_of(member)
    local place, writes = 'w' .. string.sub(member, 2), {}
    for _, task in ipairs(redis.call('ZRANGEBYLEX', index, '[' .. place .. '\0', '(' .. place .. '\1')) do
        writes[#writes + 1] = redis.call('HGET', data, task) or ''
    end
    return writes
end

local found = {}
for i = 3, #ARGV, 2 do
    local from, left = ARGV[i], tonumber(ARGV[2])
    while left > 0 do
        local asked = left
        local members = redis.call('ZREVRANGEBYLEX', index, from, ARGV[i + 1], 'LIMIT', 0, asked)
        for _, member in ipairs(members) do
            -- A member without a record is the rest of a write that failed. It must not hide those before it.
            local record = redis.call('HGET', data, member)
            if record then
                found[#found + 1] = {member, record, writes_of(member)}
                left = left - 1
            end
            from = '(' .. member
        end
        if #members < asked then break end
    end
end
return found
