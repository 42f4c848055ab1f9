-- Three-way merge of JSON objects by field. Prepended to merge.lua.
--
-- Values stay text, because cjson would round large integers, reorder fields and turn [] into {}. '' is a missing
-- value. The store writes JSON without whitespace; an object in any other form is treated as one value.
local DEPTH_MAX = 32

-- Returns the position of the quote that closes the string opened at `at`.
local function string_end(text, at)
    while true do
        at = string.find(text, '["\\]', at + 1)
        if not at or string.sub(text, at, at) == '"' then return at end
        at = at + 1
    end
end

-- Returns the position of the comma or brace that follows the value after `at`.
local function value_end(text, at)
    local depth = 0
    while at do
        at = string.find(text, depth == 0 and '[%[%]{}",]' or '[%[%]{}"]', at + 1)
        if not at then return nil end
        local char = string.sub(text, at, at)
        if char == '"' then at = string_end(text, at)
        elseif char == '{' or char == '[' then depth = depth + 1
        elseif depth == 0 then return at
        else depth = depth - 1 end
    end
end

-- Returns an object's quoted names in order, and its values by quoted name; nil for any other text.
local function split_object(text)
    if text == '{}' then return {} end
    if string.sub(text, 1, 1) ~= '{' then return nil end
    local object, at = {}, 1
    while at < #text do
        local quote = string.sub(text, at + 1, at + 1) == '"' and string_end(text, at + 1)
        local after = quote and string.sub(text, quote + 1, quote + 1) == ':' and value_end(text, quote + 1)
        if not after then return nil end
        local name = string.sub(text, at + 1, quote)
        if not object[name] then object[#object + 1] = name end
        object[name], at = string.sub(text, quote + 2, after - 1), after
    end
    return object
end

-- Merges three values. `path` lists the quoted names that lead to them, and `on_conflict(path, base, ours, theirs)`
-- returns the result where both sides changed the same field.
local function merge_fields(path, base, ours, theirs, on_conflict)
    if ours == base then return theirs end
    if theirs == base or ours == '' and theirs == '' then return ours end
    local own = #path < DEPTH_MAX and split_object(ours)
    local new = own and split_object(theirs)
    if not new then return on_conflict(path, base, ours, theirs) end
    local old, fields = split_object(base) or {}, {}
    for _, name in ipairs(new) do
        if not own[name] then own[#own + 1] = name end
    end
    for _, name in ipairs(own) do
        path[#path + 1] = name
        local value = merge_fields(path, old[name] or '', own[name] or '', new[name] or '', on_conflict)
        path[#path] = nil
        if value ~= '' then fields[#fields + 1] = name .. ':' .. value end
    end
    return '{' .. table.concat(fields, ',') .. '}'
end
