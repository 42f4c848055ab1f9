-- Merges items, threads and files ("units"). This package, `cairn db merge` and the console all send this script.
--
-- It runs in the origin, before and after CAIRN.DB MERGE, in one transaction with it. For each unit that both sides
-- have changed, 'before' computes the result, moves the origin's keys aside and puts the base in their place, so that
-- the server sees no conflict. 'after' installs the results, or restores the origin if the merge failed. If a
-- conflict is unresolved, 'before' moves nothing, and the server rejects the merge. 'plan' only reads.
--
-- KEYS: the ID of this merge. It is set in the branch, so it exists in the origin if and only if the merge ran.
-- ARGV: the phase, the origin, the branch, the ID's TTL, the preferred side ('': none), whether equal changes agree
--       ('1'), whether items' conflicts are left to the caller ('1'), the number of resolutions, each as a conflict's
--       ID and a JSON value ('': remove it), then the keys that the branch has changed.
-- 'plan' and 'before' return the keys that this script is responsible for, and for each unit changed on both sides:
-- its key, its outcome ('ours', 'theirs', 'combined' or 'conflict') and its conflicts. A conflict is an ID and a
-- JSON path, followed by the base's, our and their value if the caller is to resolve it.
local merge_id, phase, origin, branch, id_ttl_ms = KEYS[1], unpack(ARGV, 1, 4)
local preferred, allows_equal, has_resolver = ARGV[5] ~= '' and ARGV[5], ARGV[6] == '1', ARGV[7] == '1'
local resolutions, first_key = {}, 9 + 2 * ARGV[8]
for i = 9, first_key - 1, 2 do resolutions[ARGV[i]] = ARGV[i + 1] end

local HEADERS = {item = '^%d+ %d+ %d+ {', file = '^%d+ %d+ ', thread = '^%d+$'}
local VECTOR = '%[[^%[%]]+%]'
-- What 'before' tells 'after': the outcome for each moved key, and the origin's scores in the stores' sorted sets.
local moved, scores = merge_id .. ':moved', merge_id .. ':scores'

local function aside(version, key) return merge_id .. ':' .. version .. ':' .. key end

local function call(db, ...)
    redis.call('SELECT', db)
    return redis.call(...)
end

-- Returns the branch's changes to a key as {part, old, new}, or nil if the key has another type on any side.
local function changes(key, wanted_type, ...)
    local all = {}
    repeat
        local reply, page = call(branch, 'CAIRN.DB', 'CHANGES', key, 'BASE', 'LIMIT', #all, 100000, ...), {}
        for i = 1, #reply, 2 do page[reply[i]] = reply[i + 1] end
        for _, found in ipairs({page['old-type'], page['new-type'], call(origin, 'TYPE', key).ok}) do
            if found ~= wanted_type and found ~= 'none' then return nil end
        end
        for _, change in ipairs(page.changes) do all[#all + 1] = change end
    until #all >= page.count
    return all
end

local function unquote(name)
    if name == '%' then return '' end
    return (string.gsub(name, '%%(%x%x)', function(hex) return string.char(tonumber(hex, 16)) end))
end

-- Returns the unit whose main key has this name.
local function unit_of(key)
    if string.find(key, ':thread:{[^{}]+}$') then return {kind = 'thread', keys = {key, key .. ':index'}} end
    local prefix, tag, name = string.match(key, '^(.*):store:({[^{}]+}):item:(.*%%00.*)$')
    if prefix then
        local store, vectors = prefix .. ':store:' .. tag, prefix .. ':vectors:' .. tag .. ':' .. name
        return {kind = 'item', keys = {key, vectors}, name = unquote(name), index = store .. ':index',
            deadlines = store .. ':deadlines'}
    end
    local volume, path = string.match(key, '^(.*:files:{[^{}]+}):file:(.+)$')
    return volume and {kind = 'file', keys = {key}, name = unquote(path), index = volume .. ':index'}
end

-- Reads the text that every write of a unit changes, on all three sides. Returns whether both sides changed it, and
-- false for another program's key.
local function read_sides(unit)
    local key, is_thread = unit.keys[1], unit.kind == 'thread'
    local found
    if is_thread then found = changes(key, 'hash', 'MAXLEN', 64) else found = changes(key, 'string') end
    for _, change in ipairs(found or {}) do
        if not is_thread or change[1] == 'revision' then unit.base, unit.theirs = change[2] or '', change[3] or ''
        elseif not string.find(change[1], '^[cwte].*%z') and #change[1] ~= 17 then return false end
    end
    if not unit.base then return false end
    if is_thread and unit.theirs ~= '' and call(branch, 'EXISTS', unit.keys[2]) == 0 then return false end
    if is_thread then unit.ours = call(origin, 'HGET', key, 'revision') or ''
    else unit.ours = call(origin, 'GET', key) or '' end
    for _, text in ipairs({unit.base, unit.ours, unit.theirs}) do
        if text ~= '' and not string.find(text, HEADERS[unit.kind]) then return false end
    end
    return unit.ours ~= unit.base
end

local function parse_item(text)
    local created, updated, ttl_ms, value = string.match(text, '^(%d+) (%d+) (%d+) (.*)')
    return {created = created, updated = tonumber(updated) or 0, ttl_ms = ttl_ms, value = value or ''}
end

-- Returns the side whose TTL a combined item gets: the one that changed it, or else the one that expires later.
local function ttl_side(key, base, ours, theirs)
    if not (ours.ttl_ms and theirs.ttl_ms) then return ours.ttl_ms and 'ours' or 'theirs' end
    if ours.ttl_ms ~= theirs.ttl_ms then
        if ours.ttl_ms == base.ttl_ms then return 'theirs' end
        if theirs.ttl_ms == base.ttl_ms then return 'ours' end
        if preferred then return preferred end
    end
    local own_ms, new_ms = call(origin, 'PEXPIRETIME', key), call(branch, 'PEXPIRETIME', key)
    return (own_ms == -1 or new_ms ~= -1 and own_ms > new_ms) and 'ours' or 'theirs'
end

local function decide_item(unit)
    local key, is_resolved = unit.keys[1], true
    local base, ours, theirs = parse_item(unit.base), parse_item(unit.ours), parse_item(unit.theirs)
    local value = merge_fields({}, base.value, ours.value, theirs.value, function(names, old, own, new)
        if allows_equal and own == new then return own end
        local path = '[' .. table.concat(names, ',') .. ']'
        -- The ID covers the values, so a resolution does not apply once the origin has changed the field again.
        local id = redis.sha1hex(table.concat({key, path, old, own, new}, '\0'))
        if resolutions[id] then return resolutions[id] end
        table.insert(unit.conflicts, has_resolver and {id, path, old, own, new} or {id, path})
        if has_resolver or not preferred then is_resolved = false end
        return preferred == 'theirs' and new or own
    end)
    if not is_resolved then return 'conflict' end
    if value == '' then return ours.value == '' and 'ours' or 'theirs' end
    local side = ttl_side(key, base, ours, theirs)
    local item = side == 'ours' and ours or theirs
    if value == item.value then return side end
    local updated = string.format('%.0f', math.max(ours.updated, theirs.updated) + 1)
    unit.text = table.concat({ours.created or theirs.created, updated, item.ttl_ms, value}, ' ')
    unit.expiry_ms = call(side == 'ours' and origin or branch, 'PEXPIRETIME', key)
    if value == ours.value or theirs.value == '' then unit.vectors_from = origin
    elseif value == theirs.value or ours.value == '' then unit.vectors_from = branch end
    return 'combined'
end

-- Strips the timestamps of a write, or the mark that pruning adds to a revision.
local function content(unit, text)
    if unit.kind == 'thread' then return tonumber(text) end
    return string.match(text, '^%d+ %d+ (.*)')
end

local function decide(unit)
    -- Reads on both sides have kept the unit beyond its expiry time in the base. Files do not expire.
    if unit.base == '' and unit.ours == unit.theirs and unit.kind ~= 'file' then return 'theirs' end
    local base, ours, theirs = content(unit, unit.base), content(unit, unit.ours), content(unit, unit.theirs)
    if ours == base then return 'theirs' end
    if theirs == base then return 'ours' end
    if ours == theirs and (allows_equal or not ours) then return 'theirs' end
    if unit.kind == 'item' then return decide_item(unit) end
    table.insert(unit.conflicts, {'', '[]'})
    return preferred or 'conflict'
end

-- Writes as much of a unit's base to the origin as the server compares with the branch's changes.
local function write_base(unit)
    local key, vectors = unpack(unit.keys)
    if unit.base == '' or unit.theirs == '' then return end
    if unit.kind == 'thread' then
        for _, change in ipairs(changes(key, 'hash')) do
            if change[2] and change[3] then call(origin, 'HSET', key, change[1], change[2]) end
        end
        return
    end
    call(origin, 'SET', key, unit.base)
    if not vectors then return end
    call(branch, 'COPY', vectors, vectors, 'DB', origin)
    for _, change in ipairs(changes(vectors, 'ReJSON-RL') or {}) do
        if change[2] then call(origin, 'JSON.SET', vectors, change[1], change[2])
        else call(origin, 'JSON.DEL', vectors, change[1]) end
    end
end

-- Merges both sides' vectors as sets. The nearest vector determines an item's score, so either side's text finds it.
local function combine_vectors(unit)
    local key = unit.keys[2]
    local own, result = aside('ours', key), aside('result', key)
    local function read(from) return call(origin, 'JSON.GET', from, '$.vectors') end
    local base, ours, theirs = read(key), read(own), read(result)
    local from = unit.vectors_from
    -- One side has turned indexing on or off.
    if not (from or ours and theirs) then from = (not ours) == (not base) and branch or origin end
    if from == origin then
        call(origin, 'DEL', result)
        call(origin, 'COPY', own, result)
    end
    if from then return end
    local counts, kept = {}, {}
    for vector in string.gmatch(ours .. theirs, VECTOR) do counts[vector] = (counts[vector] or 0) + 1 end
    for vector in string.gmatch(base or '', VECTOR) do counts[vector] = (counts[vector] or 0) - 1 end
    for vector in string.gmatch(ours .. theirs, VECTOR) do
        if counts[vector] > 0 then kept[#kept + 1], counts[vector] = vector, 0 end
    end
    if #kept == 0 then return call(origin, 'DEL', result) end
    call(origin, 'JSON.SET', result, '$.vectors', '[' .. table.concat(kept, ',') .. ']')
end

local function prepare(unit)
    for _, key in ipairs(unit.outcome == 'ours' and {} or unit.keys) do
        call(branch, 'COPY', key, aside('result', key), 'DB', origin)
    end
    if unit.text then
        local result = aside('result', unit.keys[1])
        call(origin, 'SET', result, unit.text)
        if unit.expiry_ms >= 0 then call(origin, 'PEXPIREAT', result, unit.expiry_ms) end
    end
    for _, key in ipairs(unit.keys) do
        if call(origin, 'EXISTS', key) == 1 then call(origin, 'RENAME', key, aside('ours', key)) end
        call(origin, 'HSET', moved, key, unit.outcome)
    end
    write_base(unit)
    if unit.text then combine_vectors(unit) end
end

local function set_score(key, name, score)
    if score then call(origin, 'ZADD', key, score, name) else call(origin, 'ZREM', key, name) end
end

-- Returns the changes to a store's index or expiry set. These follow from the items, so they are not merged.
local function listing_changes(key)
    local name = string.match(key, ':store:{[^{}]+}:(%l+)$')
    local found = (name == 'index' or name == 'deadlines') and changes(key, 'zset')
    return found and found[1] and string.find(found[1][1], '%z') and found
end

local function before(units, listings)
    local saved = {}
    for _, listing in ipairs(listings) do
        for _, change in ipairs(listing.changes) do
            table.insert(saved, {listing.key, change[1], call(origin, 'ZSCORE', listing.key, change[1]), change[2]})
        end
    end
    if #saved > 0 then call(origin, 'SET', scores, cmsgpack.pack(saved)) end
    for _, one in ipairs(saved) do set_score(one[1], one[2], one[4]) end
    for _, unit in ipairs(units) do prepare(unit) end
end

-- Updates the index, the expiry set and the vectors' TTL from an item or file.
local function relist(unit)
    local key, vectors = unpack(unit.keys)
    local expiry_ms = call(origin, 'PEXPIRETIME', key)
    local header = call(origin, 'TYPE', key).ok == 'string' and call(origin, 'GETRANGE', key, 0, 63) or ''
    if expiry_ms ~= -2 and not string.find(header, HEADERS[unit.kind]) then return end
    set_score(unit.index, unit.name, expiry_ms ~= -2 and 0)
    if not vectors then return end
    set_score(unit.deadlines, unit.name, expiry_ms >= 0 and expiry_ms)
    if expiry_ms >= 0 then call(origin, 'PEXPIREAT', vectors, expiry_ms)
    else call(origin, expiry_ms == -1 and 'PERSIST' or 'DEL', vectors) end
end

local function install(key, is_merged)
    local outcome = call(origin, 'HGET', moved, key)
    if outcome then
        local kept = aside(is_merged and outcome ~= 'ours' and 'result' or 'ours', key)
        if call(origin, 'EXISTS', kept) == 1 then call(origin, 'RENAME', kept, key) else call(origin, 'DEL', key) end
    end
    call(origin, 'DEL', aside('ours', key), aside('result', key))
end

local function after()
    local is_merged, units = call(origin, 'EXISTS', merge_id) == 1, {}
    for i = first_key, #ARGV do units[#units + 1] = unit_of(ARGV[i]) end
    for _, unit in ipairs(units) do
        for _, key in ipairs(unit.keys) do install(key, is_merged) end
    end
    local saved = call(origin, 'GET', scores)
    for _, one in ipairs(saved and cmsgpack.unpack(saved) or {}) do set_score(unpack(one)) end
    call(origin, 'DEL', moved, scores)
    if not is_merged then return call(branch, 'DEL', merge_id) end
    for _, unit in ipairs(units) do
        if unit.index then relist(unit) end
    end
end

-- Fail before anything is moved if this user could not finish.
local function check_permissions()
    for _, words in ipairs({{'RENAME', moved}, {'COPY', moved}, {'DEL'}, {'HGET', ''}, {'HSET', '', ''}}) do
        if not redis.acl_check_cmd(words[1], moved, unpack(words, 2)) then
            error({err = 'NOPERM merging items, threads and files requires permission for ' .. words[1]})
        end
    end
end

if phase == 'after' then return after() end
if phase == 'before' then call(branch, 'SET', merge_id, '', 'PX', id_ttl_ms) end
local units, listings, handled, outcomes, is_resolved = {}, {}, {}, {}, true
for i = first_key, #ARGV do
    local unit, listed = unit_of(ARGV[i]), listing_changes(ARGV[i])
    if listed then
        table.insert(listings, {key = ARGV[i], changes = listed})
        table.insert(handled, ARGV[i])
    elseif unit and read_sides(unit) then
        unit.conflicts = {}
        unit.outcome = decide(unit)
        is_resolved = is_resolved and unit.outcome ~= 'conflict'
        table.insert(units, unit)
        table.insert(outcomes, {ARGV[i], unit.outcome, unit.conflicts})
        for _, key in ipairs(unit.keys) do table.insert(handled, key) end
    end
end
if #units > 0 then check_permissions() end
if phase == 'before' and is_resolved then before(units, listings) end
return {handled, outcomes}
