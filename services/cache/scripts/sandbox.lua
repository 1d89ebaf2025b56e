-- The global environment of scripts, and the entry points that `interpreter.py` calls.
--
-- Invariants:
--   * Every table that two scripts can both reach is an empty read-only proxy. Its content is not reachable.
--   * State that a script may change (KEYS, ARGV, cjson's settings, the random generator) is replaced for each run.
--   * Script code, including metamethods, runs only inside `boundary.run_limited`.
local boundary, api, flatten, random, rewrite_varargs, cjson, swap_cjson_settings, cmsgpack = ...
local getinfo, setfenv, loadstring, collectgarbage = debug.getinfo, setfenv, loadstring, collectgarbage
local error, pcall, rawget, rawset, type, next = error, pcall, rawget, rawset, type, next
local getmetatable, select, setmetatable, tostring = getmetatable, select, setmetatable, tostring
local resume, insert, concat = coroutine.resume, table.insert, table.concat
local invoke = boundary.invoke

local READ_ONLY = 'Attempt to modify a readonly table'
local USER_SOURCES = {['@user_script'] = true, ['@user_function'] = true}
local FRAMES_SEARCHED_MAX = 50

local function copy_of(t)
    local copy = {}
    for key, value in next, t do copy[key] = value end
    return copy
end

-- Raises Lua's standard error for an argument of the wrong type, at the line that called the library function.
local function check_type(name, position, expected, ...)
    local kind = select('#', ...) < position and 'no value' or type((select(position, ...)))
    if kind ~= expected then
        error('bad argument #' .. position .. " to '" .. name .. "' (" .. expected .. ' expected, got ' .. kind .. ')', 3)
    end
end

-- ---- read-only tables

local proxies = {} -- The real metatable of each proxy. Its __index is the content.

local function reject_write() error(READ_ONLY, 2) end

local empty = {} -- getmetatable returns this proxy for all proxies and for strings.

local function read_only(content, proxy)
    proxy = proxy or {}
    proxies[proxy] = {__index = content, __newindex = reject_write, __metatable = empty}
    return setmetatable(proxy, proxies[proxy])
end

read_only({}, empty)
getmetatable('').__metatable = empty

local strict = {__index = function(_, name)
    local text = (type(name) == 'string' or type(name) == 'number') and name or type(name)
    error("Script attempted to access nonexistent global variable '" .. text .. "'", 2)
end}

-- ---- bit and struct

local function python_library(callback, names)
    local function results(is_ok, ...)
        if not is_ok then error((...), 3) end
        return ...
    end
    local library = {}
    for name in names:gmatch('%a+') do
        library[name] = function(...)
            local arguments = {...}
            local position = boundary.find_invalid(arguments, select('#', ...))
            if position then
                local expected = callback == 'struct' and position == 1 and 'string' or 'number'
                check_type(name, position, expected, ...)
            end
            return results(invoke(callback, name, ...))
        end
    end
    return library
end

-- ---- the standard library

-- Lua 5.1's matcher recurses once per quantifier, and has no limit that protects the C stack.
local QUANTIFIERS_MAX = 5000
local IS_TEXT, gsub = {string = true, number = true}, string.gsub

for _, name in ipairs({'find', 'match', 'gmatch', 'gsub'}) do
    local search = string[name]
    string[name] = function(...)
        local text, pattern, _, is_plain = ...
        if not IS_TEXT[type(text)] then check_type(name, 1, 'string', ...) end
        if type(pattern) ~= 'string' then
            if not IS_TEXT[type(pattern)] then check_type(name, 2, 'string', ...) end
        elseif #pattern > QUANTIFIERS_MAX and not (is_plain and name == 'find') then
            if select(2, gsub(pattern, '[?*+-]', '')) > QUANTIFIERS_MAX then error('pattern too complex', 2) end
        end
        return search(...)
    end
end
string.gfind = string.gfind and string.gmatch

-- Lua 5.1 computes the number of results in an int, and writes beyond its stack if that overflows.
local INT_MAX, C_STACK_MAX, unpack, tonumber = 2147483647, 8000, unpack, tonumber

local function checked_unpack(...)
    local t, first, last = ...
    if type(t) ~= 'table' then check_type('unpack', 1, 'table', ...) end
    first, last = tonumber(first) or 1, tonumber(last) or #t
    local are_ints = first >= -INT_MAX - 1 and first <= INT_MAX and last >= -INT_MAX - 1 and last <= INT_MAX
    if not are_ints or last - first >= C_STACK_MAX then error('too many results to unpack', 2) end
    return unpack(...)
end

local visible = {
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable, ipairs = ipairs,
    next = next, rawequal = rawequal, select = select, tonumber = tonumber, tostring = tostring, type = type,
    unpack = checked_unpack, redis = read_only(api.running), server = read_only(api.running),
    string = read_only(string), os = read_only({clock = os.clock}),
    cjson = read_only(cjson), cmsgpack = read_only(cmsgpack),
    bit = read_only(python_library('bit', 'arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex')),
    struct = read_only(python_library('struct', 'pack size unpack')),
}
local globals = read_only(setmetatable(visible, strict))
visible._G = globals

local math_library = copy_of(math)
math_library.random, math_library.randomseed = random.random, random.randomseed
visible.math = read_only(math_library)

local table_library = copy_of(table)
function table_library.insert(...)
    if type((...)) ~= 'table' then check_type('insert', 1, 'table', ...) end
    if proxies[...] then error(READ_ONLY, 2) end
    local count = select('#', ...)
    if count ~= 2 and count ~= 3 then error("wrong number of arguments to 'insert'", 2) end
    -- Lua would move one element for each index between the position and 1, in a loop that cannot be interrupted.
    local position = count == 3 and tonumber((select(2, ...))) or 1
    if not (position >= -1e6 and position <= INT_MAX) then error('position out of bounds', 2) end
    insert(...)
end
visible.table = read_only(table_library)

local function resumed(is_ok, ...)
    if not is_ok then error((...), 0) end
    return ...
end

local coroutine_library = copy_of(coroutine)
coroutine_library.create = boundary.create_coroutine
function coroutine_library.wrap(body)
    local thread = boundary.create_coroutine(body)
    return function(...) return resumed(resume(thread, ...)) end
end
visible.coroutine = read_only(coroutine_library)

-- Rejects bytecode, which can corrupt the interpreter's memory.
local function load_text(text, name)
    if type(text) ~= 'string' or text:byte() == 27 then return nil, 'only text can be loaded' end
    local chunk, reason = loadstring(text, name)
    if not chunk then return nil, reason end
    local rewritten, rejection = rewrite_varargs(text)
    if rewritten then chunk, rejection = loadstring(rewritten, name or text) end
    if rejection then return nil, rejection end
    return setfenv(chunk, globals)
end
visible.loadstring = load_text

function visible.load(...)
    check_type('load', 1, 'function', ...)
    local next_part, name = ...
    local parts = {}
    for part in next_part do
        if part == '' then break end
        parts[#parts + 1] = part
    end
    return load_text(concat(parts), name)
end

function visible.pairs(...)
    local t = ...
    if type(t) ~= 'table' then check_type('pairs', 1, 'table', ...) end
    return next, proxies[t] and copy_of(proxies[t].__index) or t, nil
end

function visible.rawget(...)
    local t, key = ...
    if type(t) ~= 'table' then check_type('rawget', 1, 'table', ...) end
    return rawget(proxies[t] and proxies[t].__index or t, key)
end

function visible.rawset(...)
    if type((...)) ~= 'table' then check_type('rawset', 1, 'table', ...) end
    if proxies[...] then error(READ_ONLY, 2) end
    return rawset(...)
end

function visible.setmetatable(...)
    if type((...)) ~= 'table' then check_type('setmetatable', 1, 'table', ...) end
    if proxies[...] then error(READ_ONLY, 2) end
    return setmetatable(...)
end

-- As in Redis, pcall returns the message of an error table, because scripts written for Redis 6 expect a string.
local function caught(is_ok, ...)
    if is_ok then return true, ... end
    local reason = ...
    local message = type(reason) == 'table' and reason.err
    if type(message) == 'string' or type(message) == 'number' then return false, message end
    return false, reason
end
function visible.pcall(...) return caught(pcall(...)) end

-- Lua's own xpcall may run the handler with hooks disabled, where an endless loop could not be stopped.
local function handled(handler, is_ok, ...)
    if is_ok then return true, ... end
    local is_handled, result = pcall(handler, (...))
    if is_handled then return false, result end
    return false, 'error in error handling'
end
function visible.xpcall(body, handler) return handled(handler, pcall(body)) end

-- A script must not stop or tune the collector, which all scripts share.
function visible.collectgarbage(option)
    return collectgarbage(option == 'count' and 'count' or 'collect')
end

-- ---- entry points

-- Converts any error to {message, location, is_counted}, without running a metamethod.
local function describe_error(reason)
    local message, is_counted = nil, false
    if type(reason) == 'table' then
        message, is_counted = rawget(reason, 'err'), rawget(reason, 'ignore_error_stats_update') == true
        message = (type(message) == 'string' or type(message) == 'number') and tostring(message) or 'ERR unknown error'
    else
        message = 'ERR ' .. tostring(reason)
    end
    -- Lua keeps no line for a tail call, such as `return redis.call(...)`, so there may be no location.
    for level = 2, FRAMES_SEARCHED_MAX do
        local frame = getinfo(level, 'Sl')
        if not frame then break end
        if USER_SOURCES[frame.source] and frame.currentline > 0 then
            return {message, ', on ' .. frame.source .. ':' .. frame.currentline .. '.', is_counted}
        end
    end
    return {message, '', is_counted}
end

local redis_metatable, server_metatable = proxies[visible.redis], proxies[visible.server]

local function yield_to_event_loop() return invoke('yield') end

local function random_seed() return invoke('seed') end

-- Runs a script or a function. KEYS and ARGV are globals of a script, and arguments of a function.
-- Returns 'reply' and the flattened reply; or 'error' or 'aborted', a message, a location and `is_counted`.
local function run(callback, keys, arguments, is_function, limit_s)
    redis_metatable.__index, server_metatable.__index = api.running, api.running
    swap_cjson_settings(nil)
    random.swap(random_seed)
    local is_ok, result, abort_error = boundary.run_limited(function()
        if is_function then return flatten((callback(keys, arguments))) end
        visible.KEYS, visible.ARGV = keys, arguments
        return flatten((callback()))
    end, describe_error, limit_s, yield_to_event_loop)
    visible.KEYS, visible.ARGV = nil, nil
    if is_ok then return 'reply', result end
    if is_ok == false then return 'error', result[1], result[2], result[3] end
    return 'aborted', result, type(abort_error) == 'table' and abort_error[2] or '', false
end

-- Returns the compiled script, or an error message.
local function compile(text)
    local chunk, reason = load_text(text, '@user_script')
    return chunk or reason
end

-- Runs a library. Returns the list of functions that it registers, or an error message.
local function register(text, limit_s)
    local chunk, reason = load_text(text, '@user_function')
    if not chunk then return 'ERR Error compiling function: ' .. reason end
    local library = {functions = {}}
    redis_metatable.__index = setmetatable(api.loading('redis', library), strict)
    server_metatable.__index = setmetatable(api.loading('server', library), strict)
    -- A slow function may be suspended now, so its state is restored afterwards. The seed is the same on all nodes.
    local settings, source, high, low = swap_cjson_settings(nil), random.swap(function() return 0 end)
    local is_ok, result = boundary.run_limited(chunk, describe_error, limit_s, function()
        return 'ERR FUNCTION LOAD timeout'
    end)
    library.is_loaded = true
    swap_cjson_settings(settings)
    random.swap(source, high, low)
    redis_metatable.__index, server_metatable.__index = api.running, api.running
    if is_ok then return library.functions end
    return is_ok == nil and result or 'ERR Error registering functions: ' .. result[1]
end

-- The real globals include lupa's `python` module. Nothing uses them from here on.
local real_globals = _G
for name in next, real_globals do real_globals[name] = nil end
return compile, run, register
