-- Runs in the origin, before and after the merge of a branch, in one transaction with it.
--
-- A unit is an item, a thread or a file. If both sides have changed one and a winner is clear, 'before' copies the
-- unit aside and takes the branch's change back, so that the server sees no conflict. 'after' puts the winner in
-- place. Without a clear winner the server finds the conflict, and 'after' gives the branch its changes again.
-- Indexes and deadlines follow from the units, so they are computed and not merged.
--
-- KEYS: the receipt of this merge.
-- ARGV: 'before' or 'after', the origin, the branch, how long the receipt is kept, the preferred side ('': none),
--       whether equal changes agree ('1'), then the units as `_merging.py` writes them.
local receipt, is_before, origin, branch = KEYS[1], ARGV[1] == 'before', ARGV[2], ARGV[3]
local winners = receipt .. ':winners'

local at, units = 6, {}
local function word()
    at = at + 1
    return ARGV[at]
end
local function list()
    local words = {}
    for i = 1, tonumber(word()) do words[i] = word() end
    return words
end
while at < #ARGV do
    local unit = {number = #units + 1, kind = word(), name = word(), keys = list(), lists = list()}
    if is_before then unit.base, unit.old_vectors, unit.old_deadline = list()[1], list(), list()[1] end
    units[unit.number] = unit
end

local function call(db, ...)
    redis.call('SELECT', db)
    return redis.call(...)
end

local function aside(unit, side, i) return receipt .. ':' .. side .. ':' .. unit.number .. ':' .. i end

-- The text that each change of a unit changes; '' for a missing unit.
local function state(db, unit)
    if unit.kind == 'thread' then return call(db, 'HGET', unit.keys[1], 'revision') or '' end
    return call(db, 'GET', unit.keys[1]) or ''
end

-- The state without the times of a write, or the mark of a pruning.
local function meaning(unit, text)
    if unit.kind == 'thread' then return tonumber(text) end
    return string.match(text, '^%d+ %d+ (.*)')
end

local function winner(unit)
    local ours = unit.base and state(origin, unit)
    if ours == unit.base then return nil end
    local theirs = state(branch, unit)
    -- Reads on both sides have kept the unit beyond its deadline in the base. Files have no deadlines.
    if unit.base == '' and ours == theirs and unit.kind ~= 'file' then return 'theirs' end
    local base = meaning(unit, unit.base)
    ours, theirs = meaning(unit, ours), meaning(unit, theirs)
    if ours == base then return 'theirs' end
    if theirs == base then return 'ours' end
    if ARGV[6] == '1' and ours == theirs then return 'theirs' end
    return ARGV[5] ~= '' and ARGV[5] or nil
end

local function take_back(unit)
    local key = unit.keys[1]
    if unit.base == '' then return call(branch, 'DEL', unpack(unit.keys)) end
    if unit.kind == 'thread' then return call(branch, 'HSET', key, 'revision', unit.base) end
    call(branch, 'SET', key, unit.base, 'KEEPTTL')
    for i = 1, #unit.old_vectors, 2 do
        local path, old = unit.old_vectors[i], unit.old_vectors[i + 1]
        if old == '' then call(branch, 'JSON.DEL', unit.keys[2], path)
        else call(branch, 'JSON.SET', unit.keys[2], path, old) end
    end
end

local function before(unit)
    if unit.old_deadline == '' then call(branch, 'ZREM', unit.lists[2], unit.name)
    elseif unit.old_deadline then call(branch, 'ZADD', unit.lists[2], unit.old_deadline, unit.name) end
    local side = winner(unit)
    if not side then return end
    for i, key in ipairs(unit.keys) do
        call(branch, 'COPY', key, aside(unit, 'theirs', i), 'DB', origin)
        if side == 'ours' then call(origin, 'COPY', key, aside(unit, 'ours', i)) end
    end
    call(origin, 'HSET', winners, unit.number, side)
    take_back(unit)
end

local function relist(db, unit)
    local index, deadlines = unpack(unit.lists)
    local deadline_ms = call(db, 'PEXPIRETIME', unit.keys[1])
    if deadline_ms == -2 then call(db, 'ZREM', index, unit.name) else call(db, 'ZADD', index, 0, unit.name) end
    if not deadlines then return end
    if deadline_ms >= 0 then
        call(db, 'ZADD', deadlines, deadline_ms, unit.name)
        call(db, 'PEXPIREAT', unit.keys[2], deadline_ms)
    else
        call(db, 'ZREM', deadlines, unit.name)
        call(db, deadline_ms == -1 and 'PERSIST' or 'DEL', unit.keys[2])
    end
end

local function after(unit, db)
    local side = call(origin, 'HGET', winners, unit.number)
    for i, key in ipairs(unit.keys) do
        local kept = aside(unit, db == origin and side or 'theirs', i)
        if side and call(origin, 'COPY', kept, key, 'DB', db, 'REPLACE') == 0 then call(db, 'DEL', key) end
        call(origin, 'DEL', aside(unit, 'ours', i), aside(unit, 'theirs', i))
    end
    if unit.kind ~= 'thread' then relist(db, unit) end
end

if is_before then
    call(branch, 'SET', receipt, '', 'PX', ARGV[4])
    for _, unit in ipairs(units) do before(unit) end
else
    local db = call(origin, 'EXISTS', receipt) == 1 and origin or branch
    for _, unit in ipairs(units) do after(unit, db) end
    call(origin, 'DEL', winners)
end
return 1
