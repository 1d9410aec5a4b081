"""Damaged requests for the parser: `python -m tests.redis.fuzz --seconds 60`.

The parser may only return requests or raise ProtocolError, and the result must not depend on how
the bytes are cut into pieces. Valid requests must round-trip.
"""

from itertools import pairwise
from random import Random

from kvstore.gateways.redis.server.parser import ProtocolError, RequestParser
from tests.support import fuzzing

_WORDS = (b"\r\n", b"\n", b"*", b"$", b"-1", b"9" * 10, b"0", b'"', b"'", b"\\", b"\\x4", b" ")


def parsed(*pieces: bytes) -> list[list[bytes] | str]:
    """Returns the requests in `pieces`, and then the text of an error, if there is one."""
    parser, results = RequestParser(), []
    try:
        for piece in pieces:
            parser.feed(piece)
            results.extend(iter(parser.next, None))
    except ProtocolError as error:
        results.append(str(error))
    return results


def _encoded(random: Random, words: list[bytes]) -> bytes:
    if random.random() < 0.3:
        quoted = (b'"%b"' % b"".join(b"\\x%02x" % byte for byte in word) for word in words)
        return b" ".join(quoted) + random.choice((b"\n", b"\r\n"))
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


def case(random: Random) -> str:
    requests = [
        [random.choice((*_WORDS, b"", random.randbytes(12))) for _ in range(random.randint(1, 4))]
        for _ in range(random.randint(1, 4))
    ]
    valid = b"".join(_encoded(random, words) for words in requests)
    assert parsed(valid) == requests
    data = fuzzing.damaged(random, valid, _WORDS)
    cuts = sorted(random.randint(0, len(data)) for _ in range(random.choice((1, 5, 100))))
    results = parsed(data)
    assert parsed(*(data[a:b] for a, b in pairwise([0, *cuts, len(data)]))) == results
    assert all(results)
    return results[-1][:32] if results and isinstance(results[-1], str) else "accepted"


if __name__ == "__main__":
    fuzzing.main(case)
