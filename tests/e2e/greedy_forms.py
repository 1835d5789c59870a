"""The greediest form of each row of the command table: the most memory or work for the bytes that a client sends.

`@hash` is a key that `FIXTURES` fills, and `@new` a key of each client. `$value` is an entry of `LITERALS`.
`< a b >` repeats its words `MANY` times, with a serial number for `%`. `&` separates the commands of one form.
"""

import functools
import hashlib
import random
import re
import struct

from command_cases import commands
from typed_commands import FAR

MANY = 20_000
# The members of each large collection. A quorum bucket allows no longer ones.
MEMBERS = 1000
MEMBER_BYTES = 4000
VALUE = random.Random(1).randbytes(4_000_000)
REPLY = "local t, s = {}, ('x'):rep(1e6) for i = 1, 1000 do t[i] = s end return t"
SHA = hashlib.sha1(REPLY.encode()).hexdigest()
FUNCTION = f"redis.register_function{{function_name='reply', flags={{'no-writes'}}, callback=function() {REPLY} end}}"


def payload(body):
    """A payload of DUMP, with its version and its CRC-64."""
    body += b"\x0b\x00"
    crc = 0
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return body + struct.pack("<Q", crc)


def compressed(start, runs):
    """A string of an RDB file in LZF. Three bytes for each run repeat the last byte of `start` 264 times."""
    data = bytes([len(start) - 1]) + start + b"\xe0\xff\x00" * runs
    return struct.pack(">BBIBI", 0xC3, 0x80, len(data), 0x80, len(start) + 264 * runs) + data


def member(number):
    return b"%04d" % number + VALUE[number * MEMBER_BYTES : (number + 1) * MEMBER_BYTES - 4]


LITERALS = {
    "$value": lambda: VALUE,
    "$text": lambda: b"x" * 6_000_000,
    "$name": lambda: b"x" * MEMBER_BYTES,
    "$member": lambda: member(0),
    "$script": REPLY.encode,
    "$long_script": lambda: b"local a " + b"a = {} " * 100_000,
    "$library": lambda: f"#!lua name=greedy\n{FUNCTION} --{'x' * 900_000}".encode(),
    "$string_bomb": lambda: payload(b"\x00" + compressed(b"x", 60_000)),
    "$longest_bomb": lambda: payload(b"\x00" + compressed(b"x", 254_000)),
    "$hash_bomb": lambda: payload(b"\x04\x08" + b"".join(b"\x01%d" % n + compressed(b"x", 8000) for n in range(8))),
    "$library_bomb": lambda: payload(b"\xf5" + compressed(b"#!lua name=bomb\n--x", 60_000)),
}


def filling(name, key, words_of):
    """The commands that add all members, in parts that a small node accepts."""
    for first in range(0, MEMBERS, 100):
        yield name, key, *(word for number in range(first, first + 100) for word in words_of(number))


def stream():
    yield from (("XADD", "@stream", number + 1, "f", VALUE[:100_000]) for number in range(40))
    yield from commands("XGROUP CREATE @stream g 0; XREADGROUP GROUP g c STREAMS @stream >")


FIXTURES = {
    "@str": lambda: [("SET", "@str", VALUE)],
    "@sparse": lambda: [("SETRANGE", "@sparse", 16777215, "x")],
    "@short": lambda: [("SET", "@short", VALUE[:1000])],
    "@line": lambda: [("SET", "@line", VALUE[:2000])],
    "@hll": lambda: [("PFADD", "@hll", *range(5000))],
    "@field": lambda: [("HSET", "@field", "f", VALUE)],
    "@hash": lambda: filling("HSET", "@hash", lambda number: (member(number), 1)),
    "@set": lambda: filling("SADD", "@set", lambda number: (member(number),)),
    "@zset": lambda: filling("ZADD", "@zset", lambda number: (0, member(number))),
    "@geo": lambda: filling("GEOADD", "@geo", lambda number: (1, 1, member(number))),
    "@list": lambda: filling("RPUSH", "@list", lambda number: (member(number),)),
    "@item": lambda: [("RPUSH", "@item", VALUE)],
    "@stream": stream,
}

# These leave their fixtures as large as they were.
KEEPING = commands(f"""
    GET @str; GETEX @str; STRLEN @str; GETRANGE @str 0 -1; SUBSTR @str 0 -1; MGET < @str >; MGET < @short @short @short >
    SET @new $value GET; SETNX @new $value; SETEX @new 999 $value; PSETEX @new 999000 $value; APPEND @new $value
    MSET < % v >; MSETNX < {{g}}% v >; LCS @line @line IDX; LCS @str @str
    INCR @str; DECR @str; INCRBY @str 1; DECRBY @str 1; INCRBYFLOAT @str 1; CL.THROTTLE $name 9 1 60
    GETBIT @str 0; BITCOUNT @str; BITPOS @str 1; BITOP OR @new < @str >
    BITFIELD_RO @str < GET i64 % >

    EXISTS < % >; TOUCH < % >; TYPE @str; COPY @str @new; COPY @set @new; DUMP @str; DUMP @zset
    SWAPDB 0 0; RESTORE @new 0 $longest_bomb
    RESTORE @new 0 $string_bomb; RESTORE @new 0 $hash_bomb; EXPIRETIME @str; PEXPIRETIME @str; TTL @str; PTTL @str
    EXPIRE @str 99999; PEXPIRE @str 99999000; EXPIREAT @str {FAR}; PEXPIREAT @str {FAR}001; PERSIST @str
    OBJECT ENCODING @set; OBJECT REFCOUNT @str; OBJECT IDLETIME @str; OBJECT FREQ @str; MEMORY USAGE @zset SAMPLES 0
    SORT @set ALPHA < GET # > STORE @new; SORT_RO @set ALPHA < GET # >; SLIPRING.EXPLAIN @str; SLIPRING.EXPLAIN @set

    HSET @new < % v >; HMSET @new f $value; HSETNX @new f $value; HGET @field f; HMGET @field < f >; HGETALL @hash
    HKEYS @hash; HVALS @field; HLEN @hash; HSTRLEN @field f; HEXISTS @field f; HDEL @hash < % >; HINCRBY @field f 1
    HGETDEL @hash FIELDS {MANY} < % >; HGETEX @field FIELDS {MANY} < f >; HSETEX @new EX 99999 FIELDS {MANY} < % v >
    DELIFEQ @str $text; DELEX @str IFEQ $text; DIGEST @str; SET @str v IFDEQ 0000000000000000; BITOP ONE @new < @str >
    MSETEX {MANY} < % v > EX 99999; MSETEX {MANY} < {{g}}% v > NX
    HINCRBYFLOAT @field f 1; HRANDFIELD @field -99999 WITHVALUES; HSCAN @hash 0 COUNT 999999

    SADD @new < % >; SREM @set < % >; SCARD @set; SISMEMBER @set $member; SMISMEMBER @set < % >; SMEMBERS @set
    SRANDMEMBER @set -999999; SSCAN @set 0 COUNT 999999; SINTER @set @set; SUNION @set @set; SDIFF @set
    SINTERSTORE @new @set @set; SUNIONSTORE @new @set @set; SDIFFSTORE @new @set

    ZADD @new < % % >; ZINCRBY @zset 0 $member; ZREM @zset < % >; ZCARD @zset; ZCOUNT @zset 0 1; ZSCORE @zset $member
    ZMSCORE @zset < % >; ZRANK @zset $member; ZREVRANK @zset $member; ZRANGE @zset 0 -1 WITHSCORES; ZREVRANGE @zset 0 -1
    ZRANGEBYSCORE @zset 0 1; ZREVRANGEBYSCORE @zset 1 0; ZRANGEBYLEX @zset - +; ZREVRANGEBYLEX @zset + -
    ZLEXCOUNT @zset - +; ZRANGESTORE @new @zset 0 -1; ZRANDMEMBER @zset -999999 WITHSCORES; ZSCAN @zset 0 COUNT 999999
    ZUNION 2 @zset @set; ZINTER 2 @zset @set; ZDIFF 1 @zset
    ZUNIONSTORE @new 2 @zset @set; ZINTERSTORE @new 2 @zset @set; ZDIFFSTORE @new 1 @zset

    GEOADD @new < 1 1 % >; GEODIST @geo $member $member; GEOHASH @geo < % >; GEOPOS @geo < % >
    GEORADIUS @geo 1 1 9 km STORE @new; GEORADIUS_RO @geo 1 1 9 km ASC WITHCOORD; GEORADIUSBYMEMBER @geo $member 9 km
    GEORADIUSBYMEMBER_RO @geo $member 9 km; GEOSEARCH @geo FROMLONLAT 1 1 BYRADIUS 9 km ASC WITHDIST
    GEOSEARCHSTORE @new @geo FROMLONLAT 1 1 BYRADIUS 9 km; PFADD @new < % >

    LPUSH @new < a b c >; RPUSH @new $value; LPUSHX @new $value; RPUSHX @new < a b c >; LLEN @list; LINDEX @item 0
    LRANGE @list 0 -1; LSET @item 0 $value; LINSERT @list AFTER absent $value; LREM @list 0 x; LPOS @list x COUNT 0
    LMOVE @item @item LEFT RIGHT; RPOPLPUSH @item @item; BLMOVE @item @item LEFT RIGHT 1; BRPOPLPUSH @item @item 1
    BLPOP < {{g}}no% > 0.1; BRPOP < {{g}}no% > 0.1; BZPOPMIN < {{g}}no% > 0.1; BZPOPMAX < {{g}}no% > 0.1

    XADD @new * < f v >; XLEN @stream; XRANGE @stream - +; XREVRANGE @stream + -; XSETID @stream 99
    XREAD STREAMS < @stream > < 0 >; XREADGROUP GROUP g c STREAMS < @stream > < 0 >; XPENDING @stream g - + 999999
    XCLAIM @stream g c 0 < 1 >; XAUTOCLAIM @stream g c 0 0 COUNT 99999; XGROUP CREATE @new $text 0 MKSTREAM
    XGROUP SETID @stream g $; XINFO STREAM @stream FULL COUNT 0; XINFO GROUPS @stream; XINFO CONSUMERS @stream g

    EVAL $long_script 1 @new; EVAL_RO $script 0 < a b c >; SCRIPT LOAD $script; EVALSHA {SHA} 1 @new
    SCRIPT SHOW {SHA}
    EVALSHA_RO {SHA} {MANY} < @str >; SCRIPT EXISTS < % >; FUNCTION LOAD REPLACE $library; FCALL reply 1 @new
    FCALL_RO reply 1 @new; FUNCTION LIST WITHCODE; FUNCTION DUMP; FUNCTION RESTORE $library_bomb; FUNCTION DELETE $text

    MULTI & MGET < @short > & MGET < @short > & EXEC; MULTI & SET @new $value & DISCARD; PING $value; ECHO $value
    PUBLISH c $value; SPUBLISH c $value; UNSUBSCRIBE < a b c >; PUNSUBSCRIBE < a b c >; SUNSUBSCRIBE < a b c >
    PUBSUB NUMSUB < % >; PUBSUB SHARDNUMSUB < % >; PUBSUB CHANNELS $text; PUBSUB SHARDCHANNELS $text

    COMMAND; COMMAND INFO < cluster >; COMMAND DOCS < client >; COMMAND LIST FILTERBY PATTERN $text
    COMMAND GETKEYS DEL < a b c >; COMMAND GETKEYSANDFLAGS DEL < a b c >; INFO < everything >; CONFIG GET < * >
    CONFIG SET < timeout 0 >; LATENCY HISTOGRAM < client >; LATENCY RESET < % >; LATENCY GRAPH $text
    LATENCY HISTORY $text; SLOWLOG GET -1; LOLWUT VERSION 5 99999 99999 99999; ACL CAT $text; ACL GENPASS 4096
    ACL DELUSER < % >; ACL GETUSER $text; ACL DRYRUN default DEL < % >; ACL LOG 999999; CLIENT LIST ID < 1% >
    CLIENT KILL < USER nobody >; CLIENT CAPA < % >; CLUSTER KEYSLOT $value; DEBUG $text
    KEYS *; SCAN 0 COUNT 999999; RANDOMKEY; DBSIZE; CLUSTER COUNTKEYSINSLOT 7233; CLUSTER GETKEYSINSLOT 7233 999999
""")

# These create the longest string that fits a small node, and the longest one of all.
SPARSE = commands("""
    SETRANGE @new 16777215 x; SETBIT @new 134217727 1; BITFIELD @new SET u8 134217720 1
    SETRANGE @new 67108863 x; SETBIT @new 536870911 1; BITFIELD @new SET u8 536870904 1
""")

# The node may keep the arguments of these. So the clients send them in turns, which leaves room for each input.
RETAINED = commands("""
    SUBSCRIBE < % >; SUBSCRIBE $text; PSUBSCRIBE < %* >; SSUBSCRIBE < {g}% >; WATCH < {g}% >; CLIENT SETNAME $text
    CLIENT SETNAME $text & CLIENT LIST; CLIENT SETNAME $text & AUTH @new x & ACL LOG 999
    CLIENT SETINFO LIB-NAME $text; HELLO 3 SETNAME $text; CLIENT TRACKING ON BCAST < PREFIX %: >; AUTH $text x
    ACL SETUSER greedy < ~% >; MONITOR; ECHO $text
""")

# These take the content out of their fixtures.
CONSUMING = commands(f"""
    DEL @sparse; GETSET @str $value; GETDEL @str; DEL @set < % >; UNLINK @zset < % >; RENAME @hash @new; RENAMENX @str @new
    SMOVE @set @new $member; SPOP @set 999999; ZREMRANGEBYRANK @zset 1 -1; ZREMRANGEBYSCORE @zset 0 1
    ZREMRANGEBYLEX @zset - +; ZPOPMIN @zset 999999; ZPOPMAX @zset 999999; ZMPOP 1 @zset MIN COUNT 999999
    BZMPOP 0.1 1 @zset MAX COUNT 999999; LPOP @list 999999; RPOP @list 999999; LTRIM @list 0 0
    LMPOP 1 @list LEFT COUNT 999999; BLMPOP 0.1 1 @list LEFT COUNT 999999; XDEL @stream < % >; XTRIM @stream MAXLEN 0
    XACK @stream g < % >; XGROUP CREATECONSUMER @stream g $text; XGROUP DELCONSUMER @stream g c
    XACKDEL @stream g ACKED IDS {MANY} < % >; XDELEX @stream DELREF IDS {MANY} < % >
    XGROUP DESTROY @stream g; MOVE @str 1; MOVE @set 1; FLUSHDB; FLUSHALL
""")

# No argument makes these more expensive. The node answers some of them only with an error.
CONSTANT = commands("""
    ACL; CLIENT; CLUSTER; CONFIG; FUNCTION; LATENCY; MEMORY; MODULE; OBJECT; PUBSUB; SCRIPT; SLOWLOG; XGROUP; XINFO
    ACL HELP; CLIENT HELP; CLUSTER HELP; COMMAND HELP; CONFIG HELP; FUNCTION HELP; LATENCY HELP; MEMORY HELP
    MODULE HELP; OBJECT HELP; PUBSUB HELP; SCRIPT HELP; SLOWLOG HELP; XGROUP HELP; XINFO HELP
    ACL LIST; ACL LOAD; ACL SAVE; ACL USERS; ACL WHOAMI; CLIENT CACHING YES; CLIENT GETNAME; CLIENT GETREDIR; CLIENT ID
    CLIENT INFO; CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON; CLIENT PAUSE 0; CLIENT UNPAUSE; CLIENT REPLY ON
    CLIENT TRACKINGINFO; CLIENT UNBLOCK 1; COMMAND COUNT; CONFIG RESETSTAT; CONFIG REWRITE; FUNCTION FLUSH
    FUNCTION KILL; FUNCTION STATS; LATENCY DOCTOR; LATENCY LATEST; MEMORY DOCTOR; MEMORY MALLOC-STATS; MEMORY PURGE
    MEMORY STATS; MODULE LIST; MODULE LOAD x; MODULE LOADEX x; MODULE UNLOAD x; PUBSUB NUMPAT; SCRIPT DEBUG NO
    SCRIPT FLUSH; SCRIPT KILL; SLOWLOG LEN; SLOWLOG RESET; ASKING; LASTSAVE; QUIT; READONLY; READWRITE; RESET; ROLE
    SELECT 0; SHUTDOWN NOSAVE SAVE; SLIPRING.ACKS; TIME; UNWATCH; WAIT 9 1; WAITAOF 1 9 1; REPLCONF capa eof; SYNC
    CLUSTER ADDSLOTS 1; CLUSTER ADDSLOTSRANGE 1 2; CLUSTER BUMPEPOCH; CLUSTER COUNT-FAILURE-REPORTS x
    CLUSTER DELSLOTS 1; CLUSTER DELSLOTSRANGE 1 2; CLUSTER FAILOVER; CLUSTER FLUSHSLOTS; CLUSTER FORGET x; CLUSTER INFO
    CLUSTER LINKS; CLUSTER MEET '' x; CLUSTER MYID; CLUSTER MYSHARDID; CLUSTER NODES; CLUSTER REPLICAS x
    CLUSTER REPLICATE x; CLUSTER RESET; CLUSTER SAVECONFIG; CLUSTER SET-CONFIG-EPOCH 1; CLUSTER SETSLOT 1 STABLE
    CLUSTER SHARDS; CLUSTER SLAVES x; CLUSTER SLOTS
    SENTINEL; SENTINEL CKQUORUM x; SENTINEL CONFIG GET x; SENTINEL FAILOVER x; SENTINEL FLUSHCONFIG; SENTINEL HELP
    SENTINEL GET-MASTER-ADDR-BY-NAME mymaster; SENTINEL MASTER x; SENTINEL MASTERS; SENTINEL MONITOR x '' 0 1
    SENTINEL MYID; SENTINEL REMOVE x; SENTINEL REPLICAS mymaster; SENTINEL RESET x; SENTINEL SENTINELS mymaster
    SENTINEL SET x quorum 1; SENTINEL SLAVES mymaster
""")

FORMS = KEEPING + SPARSE + RETAINED + CONSTANT + CONSUMING

# These may run until a time limit stops them.
ENDLESS = commands(f"""
    SINTER < @set >; SUNION < @set >; SDIFF @set < {{g}}no% >; SINTERCARD {MANY} < @set >; ZUNION {MANY} < @zset >
    ZINTER {MANY} < @zset >; ZINTERCARD {MANY} < @zset >; PFCOUNT < @hll >; PFMERGE @new < @hll >
    HEXPIRE @field 99999 FIELDS {MANY} < f >; HPEXPIRE @field 99999000 FIELDS {MANY} < f >
    HEXPIREAT @field {FAR} FIELDS {MANY} < f >; HPEXPIREAT @field {FAR}001 FIELDS {MANY} < f >
    HTTL @field FIELDS {MANY} < f >; HPTTL @field FIELDS {MANY} < f >; HEXPIRETIME @field FIELDS {MANY} < f >
    HPEXPIRETIME @field FIELDS {MANY} < f >; HPERSIST @field FIELDS {MANY} < f >; EXISTS < @str >; TOUCH < @str >
""")

# Errors that say what is wrong with a request, as those of Redis do.
EXPECTED_ERRORS = (
    "not an integer|not a valid float|not a float|exceeds|is longer than|no such key|No such user|Library not found"
    "|duplicate parameter|No samples|Unknown category|no DEBUG subcommand|LFU|WATCH needs|has at most|WRONGPASS"
)


def is_clear(form, outcome):
    """Whether an outcome is a reply, or a rejection that gives its reason."""
    if outcome.startswith(("UNKNOWN", "NOREPLICAS")):
        return form in ENDLESS and "nothing was" in outcome
    if form in CONSTANT:
        return bool(re.match("answered|ERR|NOTBUSY", outcome))
    return bool(re.search(f"^answered|nothing was (done|changed)|{EXPECTED_ERRORS}", outcome))


def commands_of(form):
    return [text.split(" ") for text in " ".join(form).split(" & ")]


def rows_of(form):
    """The possible names of the form's rows in the command table."""
    return {"|".join(words[:length]).lower() for words in commands_of(form) for length in (1, 2)}


def argument(word):
    if isinstance(word, bytes):
        return word
    return LITERALS[word]() if word in LITERALS else str(word).replace("@", "{g}").encode()


def bulk(value):
    return b"$%d\r\n%b\r\n" % (len(value), value)


@functools.lru_cache(maxsize=16)
def encoded(text):
    """The number and the bytes of the arguments for one word, or for one repetition."""
    if not text.startswith("< "):
        return 1, bulk(argument(text))
    words = [argument(word) for word in text.split()[1:-1]]
    pieces = [bulk(word.replace(b"%", b"%d" % number)) for number in range(MANY) for word in words]
    return len(pieces), b"".join(pieces)


def request(form, client_number):
    """The bytes that one client sends, in pieces that the clients share."""
    pieces = []
    for words in commands_of(form):
        text = " ".join(words).replace("@new", f"@new{client_number}")
        parts = [encoded(part) for part in re.findall(r"< .*? >|\S+", text)]
        pieces.append(b"*%d\r\n" % sum(count for count, _ in parts))
        pieces += [data for _, data in parts]
    return pieces
