"""Keys, scripts, functions and consumer groups in the cache."""

from tests.conformance.snapshots.calls import LIFETIME_S


def _script(name):
    return f"return redis.call('INCRBY', '{name}:counter', ARGV[1])"


def set_expiring(apis, name, number):
    return apis.redis("SET", f"{name}:token", number, "EX", LIFETIME_S, "GET")


def change_collections(apis, name, number):
    apis.redis("HSET", f"{name}:hash", number % 3, number)
    apis.redis("ZINCRBY", f"{name}:ranks", number, number % 3)
    return apis.redis("RPUSH", f"{name}:list", number)


def run_script(apis, name, number):
    return apis.redis("EVAL", _script(name), 0, number)


def load_function(apis, name, number):
    library = f"#!lua name={name}\nredis.register_function('{name}', function() return {number} end)"
    apis.redis("FUNCTION", "LOAD", "REPLACE", library)
    return apis.redis("FCALL", name, 0)


def consume_in_group(apis, name, number):
    stream = f"{name}:stream"
    if not apis.redis("EXISTS", stream):
        apis.redis("XGROUP", "CREATE", stream, "workers", "0", "MKSTREAM")
    for _ in range(2):
        apis.redis("XADD", stream, "1-*", "number", number)
    return apis.redis("XREADGROUP", "GROUP", "workers", "worker", "COUNT", 1, "STREAMS", stream, ">")


def read_values(apis, name, number):
    return (
        apis.redis("MGET", f"{name}:token", f"{name}:counter"),
        apis.redis("HGETALL", f"{name}:hash"),
        apis.redis("ZRANGE", f"{name}:ranks", 0, -1, "WITHSCORES"),
        apis.redis("LRANGE", f"{name}:list", 0, -1),
        apis.redis("EXISTS", f"{name}:stream") and apis.redis("XINFO", "GROUPS", f"{name}:stream"),
        apis.redis("FUNCTION", "LIST", "LIBRARYNAME", name, "WITHCODE"),
    )


def drop_keys(apis, name, number):
    return apis.redis("DEL", f"{name}:token", f"{name}:hash", f"{name}:stream")
