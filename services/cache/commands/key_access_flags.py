"""Key access flags of commands, for ACL checks and COMMAND GETKEYSANDFLAGS.

RO: read-only, RW: read and written, OW: overwritten, RM: removed. `access` means that the reply reveals part of the
value; `insert`, `update` and `delete` describe the modification.
"""

from services.cache.commands.table import Argv, Command

_COMMANDS_BY_ACCESS = {
    "RO": "exists hexists hlen hstrlen llen object|encoding object|freq object|idletime object|refcount memory|usage"
    " scard sismember strlen touch type watch xlen zcard",
    "RO access": "xreadgroup",
    "RW access": "pfcount",
    "RW access update": "bitfield decr decrby eval evalsha fcall getex getset hgetex hincrby hincrbyfloat incr"
    " incrby incrbyfloat move setbit zincrby",
    "RW access delete": "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel hgetdel lmpop lpop migrate rpop spop zmpop"
    " zpopmax zpopmin",
    "RW delete": "xdelex hdel lrem ltrim srem xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim zrem"
    " zremrangebylex zremrangebyrank zremrangebyscore",
    "RW update delete": "xackdel",
    "RW insert": "append hsetnx linsert lpush lpushx pfadd rpush rpushx sadd xgroup|create xgroup|createconsumer",
    "OW insert": "msetnx setnx",
    "OW update": "mset msetex psetex restore setex",
    "RM delete": "del unlink",
}
_BY_NAME = {name: access for access, names in _COMMANDS_BY_ACCESS.items() for name in names.split()}
_FIRST_AND_OTHERS = {
    ("OW update", "RO access"): "bitop geosearchstore sdiffstore sunionstore zdiffstore zinterstore zrangestore"
    " zunionstore",
    ("RW update", "RO access"): "sinterstore",
    ("RW access insert", "RO access"): "pfmerge",
    ("RO access", "OW update"): "copy georadius georadiusbymember sort",
    ("RW access delete", "RW insert"): "blmove brpoplpush lmove rpoplpush smove",
    ("RW access delete", "OW update"): "rename",
    ("RW access delete", "OW insert"): "renamenx",
}
_PAIR_BY_NAME = {name: accesses for accesses, names in _FIRST_AND_OTHERS.items() for name in names.split()}
_SET_OPTIONS_THAT_READ = frozenset({b"GET", b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})
"""Options with which the reply of SET reveals something about the old value."""


def keys_with_access_flags(command: Command, argv: Argv) -> list[tuple[bytes, str]]:
    """Returns each key of a call with its access flags. `argv` must satisfy the command's arity."""
    keys = [] if "pubsub" in command.flags else command.keys_of(argv)
    if command.name not in _PAIR_BY_NAME:
        flags = _access_flags(command, argv)
        return [(key, flags) for key in keys]
    first, others = _PAIR_BY_NAME[command.name]
    return [(key, others if position else first) for position, key in enumerate(keys)]


def _access_flags(command: Command, argv: Argv) -> str:
    if command.name == "set":
        options = {word.upper() for word in argv[3:]}
        return "RW access update" if options & _SET_OPTIONS_THAT_READ else "OW update"
    if command.name == "delex":
        has_condition = len(argv) > 2
        return "RW access delete" if has_condition else "RM delete"
    if command.name == "bitfield":
        words = {word.upper() for word in argv[2:]}
        if words.isdisjoint({b"SET", b"INCRBY"}):
            return "RO access"
    if command.name in _BY_NAME:
        return _BY_NAME[command.name]
    return "RO access" if "readonly" in command.flags else "RW update"


def channels_of(command: Command, argv: Argv) -> Argv:
    """Returns the Pub/Sub channels that a command publishes or subscribes to."""
    if command.name in {"publish", "spublish"}:
        return argv[1:2]
    if command.name in {"subscribe", "psubscribe", "ssubscribe"}:
        return argv[1:]
    return ()
