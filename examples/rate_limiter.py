"""Limits each client to five requests per ten seconds, across all processes. `pip install redis`

The script runs atomically, so two requests cannot both be the fifth.
"""

import os
import time

import redis

QUOTA = 5
WINDOW_S = 10
ALLOW = """
redis.call('ZREMRANGEBYSCORE', KEYS[1], 0, ARGV[1] - ARGV[3])
if redis.call('ZCARD', KEYS[1]) >= tonumber(ARGV[2]) then
    local oldest = redis.call('ZRANGE', KEYS[1], 0, 0, 'WITHSCORES')[2]
    return {0, tostring(oldest + ARGV[3] - ARGV[1])}
end
redis.call('ZADD', KEYS[1], ARGV[1], ARGV[4])
redis.call('EXPIRE', KEYS[1], ARGV[3])
return {1, '0'}
"""

with redis.from_url(os.environ["REDIS_URL"], decode_responses=True) as cache:
    allow = cache.register_script(ALLOW)
    for number in range(QUOTA + 2):
        is_allowed, wait_s = allow(["limits/ann"], [time.time(), QUOTA, WINDOW_S, os.urandom(8).hex()])
        print(f"request {number + 1}: {'yes' if is_allowed else f'no, in {float(wait_s):.0f} s'}")
    cache.delete("limits/ann")
