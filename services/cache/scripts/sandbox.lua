-- What scripts find as their globals. `host` has functions of Python, which scripts never hold themselves: they could
-- reach all of Python from there. Returns the functions that the interpreter calls.
local host, memory_max, version, cjson, cmsgpack = ...
local clock, sethook, getinfo, setfenv, loadstring = os.clock, debug.sethook, debug.getinfo, setfenv, loadstring
local error, pcall, xpcall, rawget, rawset, type, unpack = error, pcall, xpcall, rawget, rawset, type, unpack
local select, setmetatable, tostring, modf, collectgarbage = select, setmetatable, tostring, math.modf, collectgarbage
local create, resume, insert, concat, huge, min = coroutine.create, coroutine.resume, table.insert, table.concat, math.huge, math.min
local next, ipairs = next, ipairs
local READ_ONLY = 'Attempt to modify a readonly table'
local INSTRUCTIONS_BETWEEN_CHECKS = 1000
local SLICE_S = 0.01 -- So long a script runs on that has given way.
local DEPTH_MAX = 100
local USER_SOURCES = {['@user_script'] = true, ['@user_function'] = true}
local ITEMS_AT_ONCE = 200
local ARGUMENTS_PASSED_MAX = 1000

-- ---- errors

-- Notes the line of the script that has failed. `return redis.call(...)` is a tail call, of which Lua keeps no line.
local function located(reply)
    local level = 2
    local where = getinfo(level, 'Sl')
    while where and (not USER_SOURCES[where.source] or where.currentline < 1) do
        level = level + 1
        where = getinfo(level, 'Sl')
    end
    if where then reply.source, reply.line = where.source, where.currentline end
    return reply
end

local function raise(reply) error(located(reply)) end

-- ---- limits

local limit_s, deadline, time_up = huge, huge, nil

local function check()
    if not deadline then
        deadline = host.clock() + limit_s -- Short scripts end before the first check, and never read the clock.
    elseif host.clock() > deadline then -- The time of the host, since the other nodes go by that.
        local end_reason = time_up()
        if end_reason then
            sethook(check, '', 1) -- A script that catches the error meets it again at its next instruction.
            raise({err = end_reason})
        end
        deadline = host.clock() + SLICE_S
    end
    if collectgarbage('count') * 1024 > memory_max then
        collectgarbage()
        if collectgarbage('count') * 1024 > memory_max then
            error({err = 'ERR Script ended: it needs too much memory'})
        end
    end
end

local function create_checked(f)
    local thread = create(f)
    sethook(thread, check, '', INSTRUCTIONS_BETWEEN_CHECKS)
    return thread
end

-- ---- tables that scripts cannot change

local protected = {}

local function refuse() error(READ_ONLY, 2) end

local closed = setmetatable({}, {__newindex = refuse, __metatable = false})
protected[closed] = {}

local function read_only(content)
    local proxy = setmetatable({}, {__index = content, __newindex = refuse, __metatable = closed})
    protected[proxy] = content
    return proxy
end

local function changeable(t)
    if protected[t] then error(READ_ONLY, 3) end
end

-- ---- redis

local major, minor, patch = version:match('(%d+)%.(%d+)%.(%d+)')
local redis = {
    REDIS_VERSION = version, REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch,
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
}

-- A call to Python takes a few thousand arguments at most.
local function call(...)
    if select('#', ...) > ARGUMENTS_PASSED_MAX then return host.call_all({...}) end
    return host.call(...)
end

function redis.call(...)
    local reply = call(...)
    if type(reply) == 'table' and reply.err then raise(reply) end
    return reply
end

function redis.pcall(...) return call(...) end

function redis.error_reply(text)
    if type(text) ~= 'string' then return {err = 'ERR wrong number or type of arguments'} end
    text = text:gsub('^%-', '')
    return {err = text == '' and 'ERR' or text}
end

function redis.status_reply(text)
    if type(text) ~= 'string' then return {err = 'ERR wrong number or type of arguments'} end
    return {ok = text}
end

function redis.sha1hex(...)
    if select('#', ...) ~= 1 then raise({err = 'ERR wrong number of arguments'}) end
    return host.sha1hex(tostring((...)))
end

function redis.log(level, ...)
    if select('#', ...) < 1 then raise({err = 'ERR redis.log() requires two arguments or more.'}) end
    if type(level) ~= 'number' then raise({err = 'ERR First argument must be a number (log level).'}) end
    if level < 0 or level > 3 then raise({err = 'ERR Invalid log level.'}) end
    local words = {...}
    for i = 1, #words do words[i] = tostring(words[i]) end
    host.log(level, concat(words, ' '))
end

function redis.setresp(version)
    if version ~= 2 and version ~= 3 then raise({err = 'ERR RESP version must be 2 or 3.'}) end
    host.setresp(version)
end

function redis.acl_check_cmd(...)
    if select('#', ...) == 0 then
        raise({err = 'ERR Please specify at least one argument for this redis.acl_check_cmd() call'})
    end
    local is_allowed = host.may(...)
    if is_allowed == nil then raise({err = 'ERR Invalid command passed to redis.acl_check_cmd()'}) end
    return is_allowed
end

function redis.replicate_commands() return true end

function redis.set_repl() end

-- The same by its other name.
local server = setmetatable({}, {__index = redis})

-- ---- bit and struct

local function checked(is_fine, ...)
    if not is_fine then error((...), 3) end
    return ...
end

local function library(names, run)
    local functions = {}
    for name in names:gmatch('%a+') do
        functions[name] = function(...) return checked(run(name, ...)) end
    end
    return functions
end

local bit = library('arshift band bnot bor bswap bxor lshift rol ror rshift tobit tohex', host.bits)
local struct = library('pack size unpack', host.struct)

-- ---- the language

local globals

local function load_text(text, name)
    if type(text) ~= 'string' or text:byte() == 27 then return nil, 'only text can be loaded' end
    local f, reason = loadstring(text, name)
    return f and setfenv(f, globals), reason
end

local visible = {
    _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, getmetatable = getmetatable, ipairs = ipairs,
    next = next, pcall = pcall, rawequal = rawequal, rawget = rawget, select = select,
    tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, loadstring = load_text,
    redis = read_only(redis), server = read_only(server), math = read_only(math), os = read_only({clock = clock}),
    bit = read_only(bit), struct = read_only(struct), cjson = read_only(cjson), cmsgpack = read_only(cmsgpack),
}
visible.string = read_only(string)
getmetatable('').__index = string
getmetatable('').__metatable = closed

local tables = {}
for name, f in pairs(table) do tables[name] = f end
function tables.insert(t, ...)
    changeable(t)
    return insert(t, ...)
end
visible.table = read_only(tables)

local coroutines = {}
for name, f in pairs(coroutine) do coroutines[name] = f end
coroutines.create = create_checked
local function resumed(is_fine, ...)
    if not is_fine then error((...), 0) end
    return ...
end
function coroutines.wrap(f)
    local thread = create_checked(f)
    return function(...) return resumed(resume(thread, ...)) end
end
visible.coroutine = read_only(coroutines)

function visible.load(next_part, name)
    if type(next_part) ~= 'function' then error("bad argument #1 to 'load' (function expected)", 2) end
    local parts = {}
    for part in next_part do
        if part == '' then break end
        parts[#parts + 1] = part
    end
    return load_text(concat(parts), name)
end

-- A protected table has its content elsewhere, of which scripts see a copy.
function visible.pairs(t)
    if type(t) ~= 'table' then error("bad argument #1 to 'pairs' (table expected, got " .. type(t) .. ')', 2) end
    local content = protected[t]
    if not content then return next, t end
    local copy = {}
    for key, value in next, content do copy[key] = value end
    return next, copy
end

function visible.rawset(t, key, value)
    changeable(t)
    return rawset(t, key, value)
end

function visible.setmetatable(t, metatable)
    changeable(t)
    return setmetatable(t, metatable)
end

-- The handler of Lua's own xpcall runs without the hook, and could run for ever.
local function handled(handler, is_fine, ...)
    if is_fine then return true, ... end
    return false, handler((...))
end
function visible.xpcall(f, handler) return handled(handler, pcall(f)) end

function visible.collectgarbage(option)
    return collectgarbage(option == 'count' and 'count' or 'collect')
end

local strict = {__index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end}
setmetatable(visible, strict)
globals = read_only(visible)
visible._G = globals

-- ---- replies

local exported

local function items(t, depth)
    local found, count = {}, 0
    local item = rawget(t, 1)
    while item ~= nil do
        count = count + 1
        found[count] = exported(item, depth + 1)
        item = rawget(t, count + 1)
    end
    return found, count
end

local function pairs_of(t, depth)
    local found, count = {}, 0
    for key, value in next, t do
        found[count + 1], found[count + 2] = exported(key, depth + 1), exported(value, depth + 1)
        count = count + 2
    end
    return found, count
end

local function gathered(kind, found, count)
    local reply = host.new(kind)
    for first = 1, count, ITEMS_AT_ONCE do
        host.extend(reply, unpack(found, first, min(first + ITEMS_AT_ONCE - 1, count)))
    end
    return reply
end

function exported(value, depth)
    local kind = type(value)
    if kind == 'string' then return value end
    if kind == 'number' then
        if value ~= value or value >= 2 ^ 63 or value < -2 ^ 63 then return -2 ^ 63 end
        return (modf(value))
    end
    if kind == 'boolean' then return host.truth(value) end
    if kind ~= 'table' then return nil end
    if depth > DEPTH_MAX then return host.single('err', 'ERR reached lua stack limit') end
    for _, name in ipairs({'err', 'ok', 'double'}) do
        local content = rawget(value, name)
        if type(content) == (name == 'double' and 'number' or 'string') then
            return host.single(name, content, rawget(value, 'ignore_error_stats_update') == true)
        end
    end
    if type(rawget(value, 'map')) == 'table' then return gathered('map', pairs_of(value.map, depth)) end
    if type(rawget(value, 'set')) == 'table' then
        local found, count = {}, 0
        for member in next, value.set do
            count = count + 1
            found[count] = exported(member, depth + 1)
        end
        return gathered('set', found, count)
    end
    return gathered('list', items(value, depth))
end

-- ---- what the interpreter calls

local script

local function main() return exported(script(visible.KEYS, visible.ARGV), 0) end

local function failed(reason)
    deadline = huge
    return type(reason) == 'table' and reason or located({err = 'ERR ' .. tostring(reason)})
end

local function limited(f, seconds, when_up)
    -- Another node's library may come while a function has given way.
    local outer_s, outer_time_up, outer_deadline = limit_s, time_up, deadline
    limit_s, time_up = seconds, when_up -- First, since a check between the two would take the limit of the script before.
    deadline = nil
    local is_fine, reply = xpcall(f, failed)
    deadline = huge
    limit_s, time_up = outer_s, outer_time_up
    deadline = outer_deadline
    if not is_fine then sethook(check, '', INSTRUCTIONS_BETWEEN_CHECKS) end
    return is_fine, reply
end

local function run(f, keys, arguments, seconds)
    script, visible.KEYS, visible.ARGV = f, keys, arguments
    local is_fine, reply = limited(main, seconds, host.give_way)
    if is_fine then return reply end
    if type(reply) ~= 'table' then reply = {err = 'ERR ' .. tostring(reply)} end
    local text, source, line = rawget(reply, 'err'), rawget(reply, 'source'), rawget(reply, 'line')
    local is_counted = rawget(reply, 'ignore_error_stats_update') == true
    local place = source and line and ', on ' .. tostring(source) .. ':' .. tostring(line) .. '.' or ''
    return host.failure(type(text) == 'string' and text or 'ERR unknown error', place, is_counted)
end

local function compile(text)
    local f, reason = load_text(text, '@user_script')
    return f or reason
end

-- What redis.register_function takes by name: whether it must be there, its type, and the refusal of another.
local NAMED = {
    function_name = {'string', 'function_name argument given to redis.register_function must be a string',
        'redis.register_function must get a function name argument'},
    callback = {'function', 'callback argument given to redis.register_function must be a function',
        'redis.register_function must get a callback argument'},
    description = {'string', 'description argument given to redis.register_function must be a string'},
    flags = {'table', 'flags argument to redis.register_function must be a table representing function flags'},
}

local function named(api, ...)
    local count, first, second = select('#', ...), ...
    local function refuse_unless(is_right, text) 
        if not is_right then raise({err = 'ERR ' .. text:gsub('redis%.', api .. '.')}) end
    end
    refuse_unless(count == 1 or count == 2, 'wrong number of arguments to redis.register_function')
    if count == 2 then
        refuse_unless(type(first) == 'string', 'first argument to redis.register_function must be a string')
        refuse_unless(type(second) == 'function', 'second argument to redis.register_function must be a function')
        return {function_name = first, callback = second}
    end
    refuse_unless(type(first) == 'table', 'calling redis.register_function with a single argument is only applicable to '
        .. 'Lua table (representing named arguments).')
    for name in next, first do refuse_unless(NAMED[name], 'unknown argument given to redis.register_function') end
    for name, rule in next, NAMED do
        local value = rawget(first, name)
        refuse_unless(value ~= nil or not rule[3], rule[3])
        refuse_unless(value == nil or type(value) == rule[1], rule[2])
    end
    for _, flag in ipairs(first.flags or {}) do refuse_unless(type(flag) == 'string', 'unknown flag given') end
    return first
end

-- Runs a library, and returns the functions that it registers, or why there are none.
local function register(text, seconds)
    local f, reason = load_text(text, '@user_function')
    if not f then return 'ERR Error compiling function: ' .. reason end
    local registered, hidden = {}, {}
    for _, name in ipairs({'call', 'pcall', 'setresp', 'set_repl', 'acl_check_cmd'}) do hidden[name], redis[name] = redis[name], nil end
    for name, api in next, {redis = redis, server = server} do
        function api.register_function(...)
            if not hidden then
                raise({err = 'ERR ' .. name .. '.register_function can only be called on FUNCTION LOAD command'})
            end
            local given = named(name, ...)
            insert(registered,
                {given.function_name, given.callback, given.description or false, concat(given.flags or {}, ' ')})
        end
    end
    setmetatable(redis, strict)
    local is_fine, reply = limited(f, seconds, function() return 'ERR it took too long' end)
    setmetatable(redis, nil)
    redis.register_function, server.register_function = nil, nil
    for name, value in next, hidden do redis[name] = value end
    hidden = nil
    if is_fine then return registered end
    return 'ERR Error registering functions: ' .. tostring(type(reply) == 'table' and reply.err or reply)
end

sethook(check, '', INSTRUCTIONS_BETWEEN_CHECKS)
local outside = _G
for name in next, outside do outside[name] = nil end
return compile, run, register
