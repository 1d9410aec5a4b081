"""Long runs of commands that may keep their collections open, and reads of the results."""

import random

ADDING = [
    "HSET hash {member} {n}",
    "HSETNX hash {member} x",
    "HINCRBY hash {member} 1",
    "SADD set {member}",
    "ZADD sorted {n} {member}",
    "ZINCRBY sorted inf {member}",
    "ZINCRBY sorted -inf {member}",
    "RPUSH list {member}",
    "LPUSH {key} {member}",
    "XADD log MAXLEN 60 {n} f {member}",
    "XADD log 1 f v",
]
LOOKUPS = [
    "HGET hash {member}",
    "HEXISTS {key} {member}",
    "HLEN hash",
    "LLEN list",
    "SISMEMBER set {member}",
    "SCARD set",
    "ZSCORE sorted {member}",
    "ZCARD sorted",
]
OTHERS = [
    "LPOP list 9",
    "HKEYS hash",
    "ZPOPMIN sorted",
    "COPY list copy REPLACE",
    "EXPIRE {key} 999",
]
READS = [
    "HGETALL hash",
    "SMEMBERS set",
    "ZRANGE sorted 0 -1 WITHSCORES",
    "LRANGE list 0 -1",
    "LRANGE copy 0 -1",
    "XRANGE log - +",
]


def random_commands(seed: int) -> list[str]:
    rng = random.Random(seed)
    return [
        rng.choice(OTHERS if rng.random() < 0.03 else ADDING * 2 + LOOKUPS).format(
            n=n, member=f"{rng.randrange(100):0200}", key=rng.choice(["list", "list", "hash"])
        )
        for n in range(1, 1000)
    ]
