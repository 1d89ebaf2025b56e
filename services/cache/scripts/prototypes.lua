-- Finds the functions in a compiled chunk that Lua 5.1 cannot call safely.
--
-- When it calls a vararg function, Lua 5.1 reserves no stack space for the missing arguments (CVE-2014-5461). The spare
-- slots at the end of a stack cover six of them. The chunk is read in the format of `string.dump`.
local PARAMETERS_MAX = 6
local HEADER_BYTES, BOOLEAN, NUMBER, STRING = 12, 1, 3, 4
local byte, dump = string.byte, string.dump

-- Returns an error message, or nil.
return function(chunk)
    local code, at = dump(chunk), HEADER_BYTES + 1
    local little_endian, int_bytes, size_bytes, instruction_bytes, number_bytes = byte(code, 7, 11)

    local function read(bytes)
        local value = 0
        for i = 1, bytes do value = value * 256 + byte(code, little_endian == 1 and at + bytes - i or at + i - 1) end
        at = at + bytes
        return value
    end

    local function skip(count, bytes) at = at + count * bytes end

    local function check_function()
        skip(read(size_bytes), 1) -- The name of the source.
        local line = read(int_bytes)
        skip(1, int_bytes + 1) -- The last line, and the number of upvalues.
        local parameters, is_vararg = read(1), read(1) ~= 0
        if is_vararg and parameters > PARAMETERS_MAX then
            return 'the function at line ' .. line .. ' has more than ' .. PARAMETERS_MAX .. " parameters before '...'"
        end
        skip(1, 1) -- The stack size.
        skip(read(int_bytes), instruction_bytes)
        for _ = 1, read(int_bytes) do
            local kind = read(1)
            skip(1, kind == STRING and read(size_bytes) or kind == NUMBER and number_bytes or kind == BOOLEAN and 1 or 0)
        end
        for _ = 1, read(int_bytes) do
            local problem = check_function()
            if problem then return problem end
        end
        skip(read(int_bytes), int_bytes) -- The line numbers.
        for _ = 1, read(int_bytes) do skip(1, read(size_bytes) + 2 * int_bytes) end -- The local variables.
        for _ = 1, read(int_bytes) do skip(1, read(size_bytes)) end -- The names of the upvalues.
    end

    return check_function()
end
