-- What a script sees. Runs once in a new Lua state, is given functions of Python, and returns functions for it.
--
-- No script can reach Python, files or the state that others see: `env` and all libraries are read-only views, and
-- whatever is compiled later gets the same `env`.

local python, bits, json, messagepack, structs, config = ...
local debug_hook, debug_info, real_loadstring, real_load = debug.sethook, debug.getinfo, loadstring, load
local set_env, raw_set, raise = setfenv, rawset, error

local function read_only(inner, missing)
    local view = {}
    return setmetatable(view, {
        __index = missing or inner,
        __newindex = function() raise("Attempt to modify a readonly table", 2) end,
        __metatable = false,
    })
end

local globals = {}
local env = read_only(globals, function(_, name)
    local value = globals[name]
    if value == nil then
        raise("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    return value
end)

for _, name in ipairs({
    "assert", "error", "getmetatable", "ipairs", "next", "pairs", "rawequal", "rawget", "select",
    "setmetatable", "tonumber", "tostring", "type", "unpack", "xpcall", "_VERSION",
}) do
    globals[name] = _G[name]
end
for _, name in ipairs({ "string", "table", "math" }) do
    globals[name] = read_only(_G[name])
end
getmetatable("").__metatable = false
globals._G = env

local function with_text(fine, problem, ...)
    if not fine and type(problem) == "table" and problem.err then return false, problem.err end
    return fine, problem, ...
end

function globals.pcall(...) return with_text(pcall(...)) end

function globals.rawset(table, key, value)
    if table == env then raise("Attempt to modify a readonly table", 2) end
    return raw_set(table, key, value)
end

function globals.loadstring(text, name)
    if type(text) ~= "string" or text:byte(1) == 27 then return nil, "only text can be loaded" end
    local made, problem = real_loadstring(text, name or "@user_script")
    return made and set_env(made, env), problem
end

function globals.load(source, name)
    local parts = {}
    if type(source) == "function" then
        for part in source do parts[#parts + 1] = part end
        source = table.concat(parts)
    end
    return globals.loadstring(source, name)
end

local redis = { REDIS_VERSION = config.version, REDIS_VERSION_NUM = config.number }
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3

-- A script that takes too long is stopped: then each further instruction fails, so that it cannot catch that and go on.
-- Time begins with the first check, which most scripts never see. Requests may take long, so some of them check, too.
local is_new, is_over, calls = true, false, 0
local function check()
    is_over = is_over or python.check(is_new)
    is_new = false
    return is_over
end

local function count()
    if check() then
        debug_hook(count, "", 1)
        if debug_info(2, "S").source == "@user_script" then
            raise("Script took too long and was stopped", 2)
        end
    end
end

local function checked(...)
    calls = calls + 1
    if calls % config.calls == 0 and check() then debug_hook(count, "", 1) end
    if select("#", ...) == 0 then
        return { err = "ERR Please specify at least one argument for this redis lib call" }
    end
    for at = 1, select("#", ...) do
        local kind = type((select(at, ...)))
        if kind ~= "string" and kind ~= "number" then
            return { err = "ERR Lua redis lib command arguments must be strings or integers" }
        end
    end
    return python.call(...)
end

function redis.pcall(...) return checked(...) end

function redis.call(...)
    local reply = checked(...)
    if type(reply) == "table" and reply.err then raise(reply) end
    return reply
end

function redis.error_reply(text)
    if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
    if text:sub(1, 1) == "-" then return { err = text:sub(2) } end
    return { err = text:find(" ", 1, true) and text or "ERR " .. text }
end

function redis.status_reply(text) return { ok = text } end

function redis.sha1hex(text) return python.sha1hex(tostring(text)) end

function redis.log() end

function redis.replicate_commands() return true end

function redis.set_repl() end

function redis.breakpoint() return false end

function redis.setresp(version)
    if version ~= 2 then raise("scripts get replies of protocol version 2 only here", 2) end
end

local registered  -- What the library that is being loaded has registered.

function redis.register_function(first, callback)
    if not registered then raise("redis.register_function can only be called on FUNCTION LOAD command", 2) end
    local given = type(first) == "table" and first or { function_name = first, callback = callback }
    if type(given.function_name) ~= "string" or type(given.callback) ~= "function" then
        raise("wrong number of arguments to redis.register_function", 2)
    end
    registered[#registered + 1] = given
end

globals.redis = read_only(redis)

local function of_python(functions)
    local made = {}
    for name, each in pairs(functions) do
        made[name] = function(...)
            local failed, result = each(...)
            if failed then raise(failed, 2) end
            return result
        end
    end
    return made
end

globals.bit = read_only(of_python(bits))
local cjson = of_python(json)
cjson.null = config.null
globals.cjson = read_only(cjson)

-- These functions of Python give a table of values, and how many there are.
local function several(functions, name)
    local one = functions[name]
    functions[name] = function(...)
        local found = one(...)
        return unpack(found.values, 1, found.count)
    end
    return read_only(functions)
end

globals.cmsgpack = several(of_python(messagepack), "unpack")
globals.struct = several(of_python(structs), "unpack")

-- Each coroutine has a hook of its own.
local threads = {}
for name, each in pairs(coroutine) do threads[name] = each end

function threads.create(body)
    local made = coroutine.create(body)
    debug_hook(made, count, "", config.instructions)
    return made
end

local function passed_on(fine, ...)
    if not fine then raise((...), 3) end
    return ...
end

function threads.wrap(body)
    local made = threads.create(body)
    return function(...) return passed_on(coroutine.resume(made, ...)) end
end

globals.coroutine = read_only(threads)

local function describe(problem)
    local place = "@user_script"  -- All that is known where a function has returned what another one returns.
    for level = 2, 20 do
        local info = debug_info(level, "Sl")
        if not info then break end
        if info.source == "@user_script" then
            place = info.source .. ":" .. info.currentline
            break
        end
    end
    if type(problem) == "table" then
        return { err = problem.err or "ERR unknown error", place = place }
    end
    return { err = "ERR " .. tostring(problem), place = place }
end

local function compile(text)
    local made, problem = real_loadstring(text, "@user_script")
    return made and set_env(made, env) or nil, problem
end

local function run(script, keys, arguments)
    globals.KEYS, globals.ARGV = keys, arguments
    local function call() return script(keys, arguments) end
    is_new, is_over = true, false
    debug_hook(count, "", config.instructions)
    local fine, result = xpcall(call, describe)
    debug_hook()
    if not fine and type(result) ~= "table" then
        result = { err = "ERR " .. tostring(result), place = "@user_script" }
    end
    return fine, result
end

local function load_library(text)
    registered = {}
    local script, problem = compile(text)
    if not script then return nil, problem end
    local fine, result = run(script, {}, {})
    local found = registered
    registered = nil
    if not fine then return nil, result.err end
    return found
end

return compile, run, load_library
