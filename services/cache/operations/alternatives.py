"""The Redis commands that common clients send in place of others."""

from plugin.alternatives import Alternative

ALTERNATIVES = (
    Alternative("redis", "INCR", "INCRBY", "redis-py's incr()", "INCR*"),
    Alternative("redis", "DECR", "DECRBY", "redis-py's decr()", "DECR*"),
    Alternative("redis", "EVAL", "EVALSHA", "a registered script of most clients", "EVAL*"),
    Alternative("redis", "SET", "SETEX", "Spring's set() with a timeout", "SET*"),
    Alternative("redis", "HSET", "HMSET", "Spring's putAll()", "H*SET"),
    Alternative("redis", "EXPIRE", "PEXPIRE", "Spring's expire()", "*EXPIRE"),
    Alternative("redis", "DEL", "UNLINK", "StackExchange.Redis's KeyDelete()"),
)
