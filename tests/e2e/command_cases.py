"""At least one case for each row of the command table. `@hash` stands for a key that `FIXTURES` fills."""

import hashlib
import re
import shlex

from typed_commands import FAR

SCRIPT = "return redis.call('GET', KEYS[1])"
SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()
# The DIGEST of "hello".
DIGEST = "9555e8555c62dcfd"
LIBRARY = """#!lua name=cases
redis.register_function('add', function(keys) return redis.call('INCR', keys[1]) end)
redis.register_function{function_name='get', flags={'no-writes'}, callback=function(keys) return redis.call('GET', keys[1]) end}"""
# Arguments that the tables below cannot contain. The payload is the DUMP of "10".
LITERALS = {"$script": SCRIPT, "$library": LIBRARY, "$payload": b"\x00\xc0\n\t\x00\xbem\x06\x89Z(\x00\n"}
# Relative TTLs are multiples of this number of seconds, so that rounding removes the time that a test takes.
LONG = 1_000_000


def commands(text: str) -> list[tuple[str, ...]]:
    return [tuple(shlex.split(line)) for line in re.split(r"[;\n]", text) if line.strip()]


FIXTURES = {
    "@new": [],
    "@str": commands("SET @str hello"),
    "@num": commands("SET @num 10"),
    "@hash": commands(f"HSET @hash a 1 b 2; HEXPIREAT @hash {FAR} FIELDS 1 b"),
    "@list": commands("RPUSH @list a b c b"),
    "@set": commands("SADD @set a b c"),
    "@one": commands("SADD @one a"),
    "@zset": commands("ZADD @zset 1 a 2 b 3 c"),
    "@lex": commands("ZADD @lex 0 a 0 b 0 d"),
    "@geo": commands("GEOADD @geo 13.361389 38.115556 a 15.087269 37.502669 b"),
    "@hll": commands("PFADD @hll a b"),
    "@stream": commands("""XADD @stream 1 f a; XADD @stream 2 f b; XGROUP CREATE @stream g 0
        XREADGROUP GROUP g c COUNT 1 STREAMS @stream >"""),
}

# These have the replies of Redis in each kind of bucket.
EXACT = commands(f"""
    GET @str; GET @new; GET @hash; GET; SET @new v; SET @str v; SET @hash v; SET @str v NX; SET @str v KEEPTTL GET
    SET @new v EX {LONG}; SET @str v NOSUCH; SETNX @new v; SETEX @str {LONG} v; PSETEX @new {LONG}000 v; GETSET @str v
    GETDEL @str; GETEX @str PERSIST; APPEND @str v; STRLEN @str; GETRANGE @str 1 2; SUBSTR @str 1 2; SETRANGE @str 1 v
    INCR @num; INCR @str; INCR @hash; DECR @new; INCRBY @num 2; DECRBY @num 2; INCRBYFLOAT @num 0.5; LCS @str @num
    MGET @str @new @hash; MSET @str v @new w; MSETNX @new v; MSETNX @new v @hash w
    SETBIT @str 0 1; GETBIT @str 1; BITCOUNT @str; BITPOS @str 1; BITOP OR @new @str @num
    BITFIELD @str INCRBY u8 0 1; BITFIELD_RO @str GET u8 0

    DEL @str; DEL @hash; DEL @str @hash @new; UNLINK @zset; EXISTS @str @hash @new; TOUCH @str @set
    TYPE @str; TYPE @zset; TYPE @new; COPY @str @new; COPY @hash @str REPLACE; RENAME @str @new; RENAME @hash @str
    MOVE @new 999; SWAPDB 1 1
    RENAME @str @hash; RENAME @new @str; RENAMENX @zset @new; RENAMENX @str @hash; DUMP @new
    RESTORE @new 0 $payload; RESTORE @hash 0 $payload; RESTORE @hash 0 $payload REPLACE
    EXPIRE @str {LONG}; EXPIRE @hash {LONG}; EXPIRE @set 0; EXPIRE @new 1; PEXPIRE @zset {LONG}000
    EXPIREAT @str {FAR + 1}; PEXPIREAT @set {FAR}001; PERSIST @str; PERSIST @hash; EXPIRETIME @str; PEXPIRETIME @hash
    TTL @str; TTL @new; PTTL @hash; OBJECT ENCODING @num; OBJECT ENCODING @zset; OBJECT REFCOUNT @hash; OBJECT FREQ @str
    SORT @set ALPHA; SORT_RO @zset ALPHA DESC; KEYS *; SCAN 0 COUNT 10000; RANDOMKEY; DBSIZE; FLUSHDB; FLUSHALL

    HSET @hash b 3 c 4; HSET @new a 1; HSET @str a 1; HSET @hash a; HMSET @hash c 3; HSETNX @hash c 3; HSETNX @hash a 3
    HGET @hash a; HGET @new a; HMGET @hash a c; HGETALL @hash; HKEYS @hash; HVALS @hash; HLEN @hash; HSTRLEN @hash a
    HEXISTS @hash a; HDEL @hash a; HDEL @hash a b; HINCRBY @hash b 2; HINCRBYFLOAT @hash a 0.5; HRANDFIELD @hash 9
    HSCAN @hash 0; HEXPIRE @hash {LONG} FIELDS 1 a; HPEXPIRE @hash {LONG}000 FIELDS 1 a; HPERSIST @hash FIELDS 2 a b
    HEXPIREAT @hash 1 FIELDS 1 a; HPEXPIREAT @hash {FAR}001 FIELDS 1 a; HTTL @hash FIELDS 2 a b; HPTTL @hash FIELDS 1 b
    HEXPIRETIME @hash FIELDS 2 a b; HPEXPIRETIME @hash FIELDS 2 b c

    SADD @set a d; SADD @set a; SREM @set a; SCARD @set; SISMEMBER @set a; SMISMEMBER @set a d; SMEMBERS @set
    SMOVE @set @one b; SPOP @one; SRANDMEMBER @one; SSCAN @set 0; SINTER @set @one; SUNION @set @one; SDIFF @set @one
    SINTERCARD 2 @set @one; SINTERSTORE @new @set @one; SUNIONSTORE @str @set @one; SDIFFSTORE @one @one @set

    ZADD @zset 4 a 5 d; ZADD @zset x a; ZINCRBY @zset 1.5 a; ZREM @zset a; ZCARD @zset; ZCOUNT @zset 1 2; ZSCORE @zset a
    ZMSCORE @zset a d; ZRANK @zset b WITHSCORE; ZREVRANK @zset a; ZRANGE @zset 0 -1 WITHSCORES; ZREVRANGE @zset 0 1
    ZRANGEBYSCORE @zset 1 2; ZREVRANGEBYSCORE @zset 2 1; ZRANGEBYLEX @lex - [b; ZREVRANGEBYLEX @lex + [b
    ZLEXCOUNT @lex - [b; ZRANGESTORE @new @zset 0 1; ZREMRANGEBYRANK @zset 0 -1; ZREMRANGEBYSCORE @zset 1 2
    ZREMRANGEBYLEX @lex - [a; ZPOPMIN @zset; ZPOPMAX @zset 2; ZMPOP 2 @new @zset MIN; ZRANDMEMBER @zset 9; ZSCAN @zset 0
    ZUNION 2 @zset @lex; ZINTER 2 @zset @set WITHSCORES; ZDIFF 2 @zset @lex; ZINTERCARD 2 @zset @lex
    ZUNIONSTORE @new 2 @zset @lex; ZINTERSTORE @zset 2 @zset @lex; ZDIFFSTORE @new 2 @zset @lex

    GEOADD @geo 12.5 41.9 c; GEODIST @geo a b km; GEOHASH @geo a; GEOPOS @geo a c; GEORADIUS @geo 15 37 99 km STORE @new
    GEORADIUS_RO @geo 15 37 200 km ASC; GEORADIUSBYMEMBER @geo a 200 km ASC; GEORADIUSBYMEMBER_RO @geo a 1 km
    GEOSEARCH @geo FROMMEMBER a BYRADIUS 200 km ASC WITHDIST; GEOSEARCHSTORE @new @geo FROMMEMBER a BYRADIUS 1 km
    PFADD @hll c; PFCOUNT @hll @new; PFMERGE @hll @new

    EVAL "return redis.call('HINCRBY', KEYS[1], 'a', 1)" 1 @hash; EVAL_RO $script 1 @str; EVALSHA {SHA} 1 @str
    EVALSHA_RO {SHA} 1 @str; EVAL "return type(os.clock())" 0; SCRIPT LOAD $script; SCRIPT EXISTS {SHA}; SCRIPT FLUSH
    SCRIPT KILL; SCRIPT DEBUG

    PUBLISH news hello; PUBLISH nobody hello; SPUBLISH news hello; SUBSCRIBE c; PSUBSCRIBE c*; SSUBSCRIBE c
    UNSUBSCRIBE c; PUNSUBSCRIBE c*; SUNSUBSCRIBE c; PUBSUB CHANNELS n*; PUBSUB NUMSUB news; PUBSUB SHARDCHANNELS n*
    PUBSUB SHARDNUMSUB news

    PING; PING hello; ECHO hello; SELECT 0; AUTH default x; RESET; QUIT; MULTI; EXEC; DISCARD; UNWATCH; MONITOR; NOSUCH a
    WAIT 0 0; SHUTDOWN NOSAVE SAVE; ACL WHOAMI; ACL USERS; ACL DELUSER nobody; ACL SETUSER default on
    ACL GETUSER nobody; ACL DRYRUN default GET k; ACL LOG RESET; CLIENT CACHING YES; CLIENT GETNAME; CLIENT GETREDIR
    CLIENT KILL ID 99999999; CLIENT NO-EVICT ON; CLIENT NO-TOUCH ON; CLIENT PAUSE 0; CLIENT UNPAUSE; CLIENT REPLY ON
    CLIENT SETINFO LIB-NAME x; CLIENT SETNAME x; CLIENT TRACKING OFF; CLIENT TRACKINGINFO; CLIENT UNBLOCK 99999999
    COMMAND GETKEYS GET k; COMMAND GETKEYSANDFLAGS GET k; COMMAND INFO nosuch; COMMAND LIST FILTERBY PATTERN get
    CONFIG GET timeout; CONFIG SET timeout 0; CONFIG RESETSTAT; CONFIG REWRITE; LATENCY GRAPH x; LATENCY HISTOGRAM x
    LATENCY HISTORY x; LATENCY LATEST; LATENCY RESET; MEMORY PURGE; MODULE LIST; SLOWLOG GET 0; SLOWLOG RESET
    ACL; CLIENT; CLUSTER; CONFIG; FUNCTION; LATENCY; MEMORY; MODULE; OBJECT; PUBSUB; SCRIPT; SLOWLOG; XGROUP; XINFO
""")

# These have the replies of Redis in a strong bucket. Other buckets reject them.
STRONG_ONLY = commands("""
    LPUSH @list x; RPUSH @new x y; LPUSHX @list x; RPUSHX @new x; LPOP @list; RPOP @list 9; LLEN @list; LINDEX @list 1
    LRANGE @list 0 -1; LSET @list 0 x; LTRIM @list 1 2; LINSERT @list AFTER a x; LREM @list 0 b; LPOS @list b
    LMOVE @list @new LEFT RIGHT; RPOPLPUSH @list @new; LMPOP 2 @new @list LEFT; SORT @set ALPHA STORE @new
    BLPOP @new @list 0; BLPOP @new 0.01; BRPOP @list 0; BLMOVE @list @new LEFT LEFT 0; BRPOPLPUSH @list @new 0
    BLMPOP 0 1 @list LEFT; BZPOPMIN @zset 0; BZPOPMAX @zset 0; BZMPOP 0 1 @zset MAX; WATCH @str

    XADD @stream MAXLEN 2 3 f c; XLEN @stream; XRANGE @stream - +; XREVRANGE @stream + -; XDEL @stream 2
    XTRIM @stream MAXLEN 1; XSETID @stream 9; XREAD STREAMS @stream 1; XREADGROUP GROUP g d STREAMS @stream >
    XACK @stream g 1; XPENDING @stream g; XCLAIM @stream g d 0 1; XAUTOCLAIM @stream g d 0 0; XGROUP CREATE @stream h $
    XGROUP CREATECONSUMER @stream g d; XGROUP DELCONSUMER @stream g c; XGROUP DESTROY @stream g; XGROUP SETID @stream g 0
    XINFO STREAM @stream; XINFO GROUPS @stream; XINFO CONSUMERS @stream g

    FCALL add 1 @num; FCALL_RO get 1 @str; FUNCTION LOAD REPLACE $library; FUNCTION DELETE cases; FUNCTION FLUSH
    FUNCTION LIST LIBRARYNAME x; FUNCTION RESTORE x; FUNCTION STATS; FUNCTION DUMP
""")

# These replies describe the server or its storage, so only their type is compared.
SAME_TYPE = commands("""
    DUMP @str; DUMP @hash; MEMORY USAGE @str; MEMORY USAGE @hash; OBJECT IDLETIME @str; FUNCTION DUMP; FUNCTION KILL
    TIME; INFO server; HELLO; ROLE; LASTSAVE; LOLWUT; ACL CAT; ACL GENPASS; ACL LIST; ACL LOAD; ACL SAVE; CLIENT ID
    CLIENT INFO; CLIENT LIST; COMMAND; COMMAND COUNT; COMMAND DOCS get; LATENCY DOCTOR; MEMORY DOCTOR; MEMORY STATS
    MEMORY MALLOC-STATS; PUBSUB NUMPAT; SLOWLOG LEN; WAITAOF 0 0 0
    ACL HELP; CLIENT HELP; COMMAND HELP; CONFIG HELP; FUNCTION HELP; LATENCY HELP; MEMORY HELP; MODULE HELP; OBJECT HELP
    PUBSUB HELP; SCRIPT HELP; SLOWLOG HELP; XGROUP HELP; XINFO HELP
""")

# A single Redis 7.4 lacks these, or has disabled them. Each form is compared with the node's reply to a direct call.
WITHOUT_PEER = commands("""
    CL.THROTTLE @new 9 1 60; SLIPRING.ACKS; SLIPRING.EXPLAIN @str; CLIENT CAPA redirect; DEBUG SLEEP 0
    MODULE LOAD x; MODULE LOADEX x; MODULE UNLOAD x; ASKING; READONLY; READWRITE; CLUSTER ADDSLOTS 1
    CLUSTER ADDSLOTSRANGE 1 2; CLUSTER BUMPEPOCH; CLUSTER COUNT-FAILURE-REPORTS x; CLUSTER COUNTKEYSINSLOT 1
    CLUSTER DELSLOTS 1; CLUSTER DELSLOTSRANGE 1 2; CLUSTER FAILOVER; CLUSTER FLUSHSLOTS; CLUSTER FORGET x
    CLUSTER GETKEYSINSLOT 1 1; CLUSTER HELP; CLUSTER INFO; CLUSTER KEYSLOT k; CLUSTER LINKS; CLUSTER MEET '' x
    CLUSTER MYID; CLUSTER MYSHARDID; CLUSTER NODES; CLUSTER REPLICAS x; CLUSTER REPLICATE x; CLUSTER RESET
    CLUSTER SAVECONFIG; CLUSTER SET-CONFIG-EPOCH 1; CLUSTER SETSLOT 1 STABLE; CLUSTER SHARDS; CLUSTER SLAVES x
    SENTINEL CKQUORUM x; SENTINEL CONFIG GET x; SENTINEL FAILOVER x; SENTINEL FLUSHCONFIG; SENTINEL HELP
    SENTINEL GET-MASTER-ADDR-BY-NAME mymaster; SENTINEL MASTER x; SENTINEL MASTERS; SENTINEL MONITOR x '' 0 1
    SENTINEL MYID; SENTINEL REMOVE x; SENTINEL REPLICAS mymaster; SENTINEL RESET x; SENTINEL SENTINELS mymaster
    SENTINEL SET x quorum 1; SENTINEL SLAVES mymaster
    CLUSTER SLOTS; SYNC; REPLCONF capa eof
""")

# Redis 7.4 lacks these, so each is compared with a later server.
LATER = {
    "redis-8.8": commands(f"""
        HGETDEL @hash FIELDS 2 a c; HGETDEL @hash FIELDS 2 a b; HGETEX @hash FIELDS 1 a; HGETEX @hash EX {LONG} FIELDS 1 a
        HGETEX @hash PERSIST FIELDS 2 a b; HGETEX @hash PXAT 1 FIELDS 2 a b; HSETEX @new EX {LONG} FIELDS 1 a 1
        HSETEX @hash FXX KEEPTTL FIELDS 1 b 3; HSETEX @hash FNX FIELDS 2 c 3 a 3; HSETEX @hash EX 0 FIELDS 2 a 1 b 2
        HSETEX @str FIELDS 1 a 1; XACKDEL @stream g ACKED IDS 2 1 2; XDELEX @stream DELREF IDS 2 1 9
        DIGEST @str; DIGEST @num; DIGEST @new; DIGEST @hash; DELEX @str; DELEX @hash; DELEX @new; DELEX @str IFEQ hello
        DELEX @str IFNE hello; DELEX @str IFDEQ {DIGEST}; DELEX @new IFNE x; DELEX @hash IFNE x; DELEX @str IFEQ
        SET @str v IFNE x EX {LONG}; SET @str v IFNE hello GET; SET @new v IFNE x; SET @hash v IFNE x
        SET @str v IFDEQ {DIGEST} KEEPTTL GET; SET @new v IFDEQ {DIGEST}; SET @str v IFDNE {DIGEST}; SET @str v IFDNE 1
        BITOP DIFF @new @str @num; BITOP DIFF1 @hash @str @num; BITOP ANDOR @str @str @num; BITOP ONE @str @new
        BITOP ONE @new @str @hash; BITOP DIFF @new @str
        XTRIM @stream MAXLEN 0 DELREF; XTRIM @stream MAXLEN 0 ACKED; XADD @stream KEEPREF MAXLEN 1 3 f c
        XADD @stream DELREF MINID 3 3 f c; XREADGROUP GROUP g d CLAIM {LONG} STREAMS @stream >
    """),
    "valkey-9.1": commands(f"""
        DELIFEQ @str hello; DELIFEQ @str other; DELIFEQ @new x; DELIFEQ @hash x; HSETEX @hash NX FIELDS 1 c 3
        HSETEX @hash XX FIELDS 1 c 3; MSETEX 2 @str v @new w EX {LONG}; MSETEX 2 @hash v @str w KEEPTTL XX
        MSETEX 2 @new v @str w NX; MSETEX 2 @str v @new w XX; MSETEX 1 @new v NX EXAT {FAR}; MSETEX 1 @new v EX 0
        MSETEX 2 @str v; SCRIPT SHOW {SHA}; SCRIPT SHOW x
    """),
}
STRONG_ONLY += [words for words in LATER["redis-8.8"] if "@stream" in words]

CASES = list(dict.fromkeys(EXACT + LATER["redis-8.8"] + LATER["valkey-9.1"] + STRONG_ONLY + SAME_TYPE + WITHOUT_PEER))
