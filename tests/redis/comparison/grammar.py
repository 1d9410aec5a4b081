"""Draws random commands, mostly valid, for comparing replies with those of Redis."""

import re
from random import Random
from typing import Final

_WORDS: Final = {
    "h": "h1 h2",
    "l": "l1 l2",
    "s": "s1 s2 s3",
    "z": "z1 z2 z3",
    "zs": "z1 z2 z3 s1",
    "x": "x1 x2",
    "y": "y1",
    "m": " ".join([*"abcdefgh123", "-7", "10", "2.5", *(f"{'long' * 30}{n}" for n in range(12))]),
    "i": "0 0 1 1 2 3 5 9 100 -1 -1 -2 -3 -9 -100",
    "n": "0 1 1 2 3 5",
    "f": "0 1 2 2 3 -1.5 0.1 1e30 inf -inf",
    "w": "1 2 0.5 3",
    "from": "-inf -inf 0 1 (1 2 (2 -2 inf",
    "to": "+inf +inf 0 1 2 (2 3 (3 1e30 -inf",
    "lex": "- + [a (a [c (c [h (long [m [",
    "id": "0 1 1-1 2-0 2-5 3 5-5 7-0 9-9 18446744073709551615-18446744073709551615",
    "bound": "- + - + 0 2 2-1 (2-0 (3 5-5 7 (0-0",
    "entry": "1-0 1-1 2-0 2-1 2-5 3-0 5-0 5-5 7-0 7-1 9-0 9-1 9-2 9-3",
    "new": "1-* 2-* 2-* 3-* 5-* 7-* 9-* 0-* 2-5 5-5 7 0-0",
    "g": "g1 g1 g1 g2",
    "c": "c1 c2 c3",
    "at": "> > > 0 2-0",
    "start": "0 0 0 $ 2-5",
    "idle": "0 0 0 -1 99999999",
    "p": "p1 p2 p3",
    "geo": "geo1 geo1 geo2",
    "place": "13.361389,38.115556,a 15.087269,37.502669,b 12.758489,38.788135,c 17.24151,38.7881,d "
    "13.5833,37.3166,a 13.36,38.11,e -73.97,40.76,f 179.9,-16.8,g -179.8,-16.5,h 15.6,78.2,b",
    "spot": "15,37 13.4,38.1 -179.99,-16 0,0 20,80 181,0 0,86",
    "town": "a b c d e f g h",
    "size": "0 1 50 200 400 3000 30000 -1",
    "unit": "km km KM mi m ft",
    "end": "LEFT right",
    "pole": "MIN max",
    "t": "0.01",
    "k": "k1 k2 k3",
    "any": "k1 k2 k3 h1 l1 s1 z1 x1 absent",
    "v": "a text 0 7 -7 007 1.5 1e3 9223372036854775807 -9223372036854775808 \xff",
    "by": "1 -1 10 9223372036854775807 -9223372036854775808",
    "bit": "0 1",
    "field": "u1 u8 i5 i64 u63",
    "when": "NX XX GT lt",
    "glob": "* k? [hk]1 *[^1]",
}
_WRONG: Final = "h1 l1 s1 z1 x1 absent x -1 0 1.5 nan COUNT LIMIT 9223372036854775808 ( ~"

# <kind> is a word of that kind, or several that are joined by commas.
# A part after `|` is optional, unless it begins with `!`.
_COMMANDS: Final = """
HSET <h> <m> <m> | <m> <m> | <m> <i>
HSET <h> <m> <m> <m> <m> <m> <m> <m> <m>
HMSET <h> <m> <m>
HSETNX <h> <m> <m>
HINCRBY <h> <m> <i>
HINCRBYFLOAT <h> <m> <f>
HDEL <h> <m> | <m> | <m>
HGET <h> <m>
HMGET <h> <m> | <m> | <m>
HEXISTS <h> <m>
HSTRLEN <h> <m>
HLEN <h>
HGETALL <h>
HKEYS <h>
HVALS <h>
HRANDFIELD <h> 0 | WITHVALUES
HSCAN <h> 0 COUNT 1000 | MATCH [a-d]*
LPUSH <l> <m> | <m> <m> | <m> <m> <m>
RPUSH <l> <m> <m> <m> <m> <m> <m> <m> <m>
LPUSHX <l> <m>
RPUSHX <l> <m> | <m>
LPOP <l> | <n>
RPOP <l> | <n>
LMPOP 2 <l> <l> <end> | COUNT <n>
BLPOP <l> <l> <t>
BRPOP <l> <t>
BLMPOP <t> 1 <l> <end> | COUNT <n>
LMOVE <l> <l> <end> <end>
BLMOVE <l> <l> <end> <end> <t>
RPOPLPUSH <l> <l>
BRPOPLPUSH <l> <l> <t>
LLEN <l>
LINDEX <l> <i>
LSET <l> <i> <m>
LRANGE <l> <i> <i>
LRANGE <l> 0 -1
LTRIM <l> <n> <i>
LINSERT <l> BEFORE <m> <m>
LINSERT <l> after <m> <m>
LREM <l> <i> <m>
LPOS <l> <m> | RANK <i> | COUNT <n> | MAXLEN <i>
SORT <l> ALPHA | DESC | LIMIT <i> <i> | GET # | GET h*->a | STORE <l>
SORT <l> | BY h*->b | BY nosort | DESC
SORT_RO <zs> ALPHA | DESC
SADD <s> <m> | <m> <m> | <m> <m> <m> <m>
SREM <s> <m> | <m>
SMOVE <s> <s> <m>
SPOP <s> 0
SRANDMEMBER <s> 0
SCARD <s>
SISMEMBER <s> <m>
SMISMEMBER <s> <m> | <m>
SMEMBERS <s>
SUNION <s> | <s>
SINTER <s> | <s> | <s>
SDIFF <s> | <s> | <s>
SUNIONSTORE <s> <s> <s>
SINTERSTORE <s> <s> <s>
SDIFFSTORE <s> <s> <s>
SINTERCARD 2 <s> <s> | LIMIT <n>
SSCAN <s> 0 COUNT 1000
ZADD <z> <f> <m> <f> <m> <f> <m> <f> <m> <f> <m>
ZADD <z> | NX | CH | INCR |! <f> <m>
ZADD <z> | XX | GT | LT | CH | INCR |! <f> <m> | <f> <m>
ZINCRBY <z> <f> <m>
ZREM <z> <m> | <m>
ZCARD <z>
ZSCORE <z> <m>
ZMSCORE <z> <m> | <m>
ZRANK <z> <m>
ZREVRANK <z> <m>
ZRANDMEMBER <z> 0 | WITHSCORES
ZSCAN <z> 0 COUNT 1000
ZPOPMIN <z> | <n>
ZPOPMAX <z> | <n>
BZPOPMIN <z> <z> <t>
BZPOPMAX <z> <t>
ZMPOP 2 <z> <z> <pole> | COUNT <n>
BZMPOP <t> 1 <z> <pole> | COUNT <n>
ZRANGE <z> <i> <i> | REV | WITHSCORES
ZRANGE <z> <from> <to> BYSCORE | LIMIT <i> <i> | WITHSCORES
ZRANGE <z> <to> <from> BYSCORE REV | LIMIT <i> <i>
ZREVRANGE <z> <i> <i> | WITHSCORES | LIMIT 1 -1
ZRANGEBYSCORE <z> <from> <to> | WITHSCORES | LIMIT <i> <i>
ZREVRANGEBYSCORE <z> <to> <from> | WITHSCORES | LIMIT <i> <i>
ZRANGESTORE <z> <z> <i> <i> | REV
ZCOUNT <z> <from> <to>
ZREMRANGEBYRANK <z> <i> <i>
ZREMRANGEBYSCORE <z> <from> <to>
ZUNION 2 <zs> <zs> | WEIGHTS <w> <w> | AGGREGATE <pole> | WITHSCORES
ZINTER 2 <zs> <zs> | WEIGHTS <w> <w> | AGGREGATE <pole> | WITHSCORES
ZDIFF 2 <zs> <zs> | WITHSCORES
ZUNIONSTORE <z> 2 <zs> <zs> | WEIGHTS <w> <w>
ZINTERSTORE <z> 2 <zs> <zs> | AGGREGATE <pole>
ZDIFFSTORE <z> 2 <zs> <zs>
ZINTERCARD 2 <zs> <zs> | LIMIT <n>
!ZADD <y> 0 <m> 0 <m> 0 <m> 0 <m>
ZRANGEBYLEX <y> <lex> <lex> | LIMIT <i> <i>
ZREVRANGEBYLEX <y> <lex> <lex> | LIMIT <i> <i>
ZRANGE <y> <lex> <lex> BYLEX | REV
ZLEXCOUNT <y> <lex> <lex>
ZREMRANGEBYLEX <y> <lex> <lex>
XADD <x> <new> <m> <m> | <m> <m>
XADD <x> <new> <m> <m>
XADD <x> | NOMKSTREAM | MAXLEN = 9 | MINID <id> |! <new> <m> <m>
XTRIM <x> MAXLEN <n> | LIMIT <n>
XTRIM <x> MINID <id>
XDEL <x> <id> | <id>
XSETID <x> <id> | ENTRIESADDED <i> | MAXDELETEDID <id>
XLEN <x>
XRANGE <x> <bound> <bound> | COUNT <i>
XREVRANGE <x> <bound> <bound> | COUNT <i>
XREAD | COUNT <i> | BLOCK 1 |! STREAMS x1 x2 <id> <id>
XREAD STREAMS <x> $
XINFO STREAM <x> | FULL | COUNT <n>
XINFO GROUPS <x>
XINFO CONSUMERS <x> <g>
XGROUP CREATE <x> <g> <start> | MKSTREAM | ENTRIESREAD <i>
XGROUP CREATE <x> <g> 0 MKSTREAM
XGROUP SETID <x> <g> <start> | ENTRIESREAD <i>
XGROUP DESTROY <x> g2
XGROUP CREATECONSUMER <x> <g> <c>
XGROUP DELCONSUMER <x> <g> <c>
XREADGROUP GROUP <g> <c> | COUNT <i> | NOACK | BLOCK 1 |! STREAMS <x> <at>
XREADGROUP GROUP <g> <c> | COUNT <n> |! STREAMS x1 x2 <at> <at>
XACK <x> <g> <entry> | <entry> <entry>
XPENDING <x> <g>
XPENDING <x> <g> | IDLE <idle> |! <bound> <bound> <i> | <c>
XCLAIM <x> <g> <c> <idle> <entry> | <entry> | FORCE | JUSTID | RETRYCOUNT <i> | LASTID <id>
XCLAIM <x> <g> <c> 0 <entry> <entry> | IDLE 999999999 | TIME 1000
XAUTOCLAIM <x> <g> <c> <idle> <bound> | COUNT <n> | JUSTID
DEL <x>
PFADD <p> | <m> | <m> <m> <m> | <v>
PFCOUNT <p> | <p> | <any>
PFMERGE <p> | <p> | <p>
!GETRANGE <p> 16 -1
!GEOADD <geo> <place> <place> <place>
GEOADD <geo> | NX | XX | CH |! <place> | <place>
GEOADD edges <spot> <town>
GEOADD edges 180 85.05112878 a -180 -85.05112878 b
GEOPOS edges <town> <town>
GEOHASH edges <town> <town>
GEOPOS <geo> | <town> | <town>
GEOHASH <geo> | <town> | <town>
GEODIST <geo> <town> <town> | <unit>
GEORADIUS <geo> <spot> <size> <unit> | WITHDIST | WITHCOORD | COUNT <n> | ANY | DESC
GEORADIUS <geo> <spot> <size> <unit> | COUNT <n> | STORE geo2 | STOREDIST distances
GEORADIUS_RO <geo> <spot> <size> <unit> | WITHHASH | ASC | STORE geo2
GEORADIUSBYMEMBER <geo> <town> <size> <unit> | WITHDIST | COUNT <n> | STORE geo2
GEORADIUSBYMEMBER_RO <geo> <town> <size> <unit> | WITHHASH | WITHCOORD | DESC
GEOSEARCH <geo> FROMMEMBER <town> BYRADIUS <size> <unit> | ASC | COUNT <n> | ANY | WITHDIST
GEOSEARCH <geo> FROMLONLAT <spot> BYBOX <size> <size> <unit> | DESC | WITHCOORD | WITHHASH
GEOSEARCH <geo> | FROMMEMBER a | FROMLONLAT 15 37 | BYRADIUS 200 km | BYBOX 9 9 km |! ASC WITHDIST
GEOSEARCHSTORE geo2 geo1 FROMLONLAT <spot> BYRADIUS <size> <unit> | COUNT <n> | WITHDIST
!GEOSEARCHSTORE distances <geo> FROMMEMBER <town> BYBOX <size> <size> <unit> STOREDIST
!ZRANGE distances 0 -1 WITHSCORES
RENAME <l> <l>
RENAMENX <z> <z>
COPY <h> <h> | DB <i> | REPLACE
COPY <s> <s> REPLACE
MOVE <s> <i>
SET <k> <v>
SET <k> <v> | NX | XX | GET | KEEPTTL
SET <k> <v> | GET | EX <ttl_s> | PXAT <at_ms>
SETNX <k> <v>
SETEX <k> <ttl_s> <v>
PSETEX <k> <ttl_ms> <v>
GET <any>
GETSET <k> <v>
GETDEL <k>
GETEX <k> | PERSIST | PX <ttl_ms> | EXAT <at_s>
MGET <any> <any> | <any>
MSET <k> <v> | <k> <v>
MSETNX <k> <v> | <k> <v>
APPEND <k> <v>
STRLEN <any>
GETRANGE <k> <i> <i>
SETRANGE <k> <i> <v>
INCR <k>
DECR <k>
INCRBY <k> <by>
DECRBY <k> <by>
INCRBYFLOAT <k> <f>
LCS <k> <k> | LEN | IDX | MINMATCHLEN <n> | WITHMATCHLEN
SETBIT <k> <i> <bit>
GETBIT <k> <i>
BITCOUNT <k> | <i> <i> | BIT
BITPOS <k> <bit> | <i> | <i> | BIT
BITOP XOR <k> <k> | <k>
BITOP AND <k> <k> <k>
BITOP NOT <k> <k>
BITFIELD <k> | OVERFLOW SAT | INCRBY <field> <n> <i> | SET <field> #1 <i> | GET <field> <n>
EXPIRE <any> <ttl_s> | <when>
PEXPIRE <any> <ttl_ms> | <when> | <when>
EXPIREAT <any> <at_s> | <when>
PEXPIREAT <k> -1
PERSIST <any>
TTL <any>
PTTL <any>
EXPIRETIME <any>
PEXPIRETIME <any>
TYPE <any>
EXISTS <any> <any> | <any>
TOUCH <any> <any>
UNLINK <k> | <k>
RENAME <k> <k>
COPY <k> <k> | REPLACE
KEYS <glob>
SCAN 0 COUNT 1000 | MATCH <glob> | TYPE string
DBSIZE | x
ECHO <v>
PING <v> | <v>
PUBLISH <k> <v>
SPUBLISH <k> <v>
PUBSUB SHARDNUMSUB <k> | <k>
""".strip().splitlines()


def _draw_word(kind: str, random: Random) -> str:
    """TTLs are days apart, so that neither their order nor their expiry depends on the clock."""
    if kind in _WORDS:
        return random.choice(_WORDS[kind].split())
    number, unit = random.randrange(1, 5_000) * 100_000, kind.partition("_")[2]
    if kind.startswith("at"):
        number += 4_000_000_000
    return str(number * (1000 if unit == "ms" else 1))


def draw_command(random: Random, topic: str = "") -> list[bytes]:
    """Draws one of the commands whose template matches the regular expression `topic`.

    One command in six has a wrong, a missing or an extra word, unless it begins with `!`.
    """
    template = random.choice([each for each in _COMMANDS if re.match(topic, each)])
    first, *others = template.split("|")
    parts = [first, *(part for part in others if part[0] == "!" or random.random() < 0.5)]
    words = [
        each
        for word in " ".join(part.removeprefix("!") for part in parts).split()
        for each in (_draw_word(word[1:-1], random) if word[0] == "<" else word).split(",")
    ]
    if template[0] != "!" and random.random() < 1 / 6:
        at = random.randrange(1, max(len(words), 2))
        words[at : at + random.randint(0, 1)] = random.choices(
            _WRONG.split(), k=random.randint(0, 1)
        )
    return [word.encode("latin-1") for word in words]
