"""Judges `kvstore undo` beside a running application, in the hands of an imprecise operator.

Sessions are renewed, counters have TTLs, and good writes come just before and after a mistake. The
operator's times may be off, or lie inside the mistake. The operator follows each advice whose
condition holds. The judge knows which writes were good, and looks at what each run has done.
"""

import re
import shlex
from random import Random
from typing import NamedTuple

import pytest

from kvstore.datatools.archive.names import format_time
from kvstore.parsing.times import parse_time

SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 40)) for seed in range(500)]
PRICES = [b"price%d" % number for number in range(5)]
SESSIONS = [b"session%d" % number for number in range(3)]
COUNTERS = {b"hits", b"rate"}
SESSION_TTL_S = 12
QUIET_MS = 3000
"""After this long without a write, a mistake is plainly over."""
RUNS_MAX = 6


class Write(NamedTuple):
    time_ms: int
    key: bytes
    is_good: bool


class Shop:
    """An application, and a job that goes wrong. Both write at known times between the marks."""

    def __init__(self, model, random):
        self.model, self.random = model, random
        self.good, self.writes, self.counters = {}, [], set()
        self.time_ms = model.time_ms
        for key in PRICES + SESSIONS:
            self.put(key, b"good", SESSION_TTL_S * (key in SESSIONS))
        model.base()

    def put(self, key, value, ttl=None, *, is_good=True):
        self._note(key, is_good)
        self.model.put(key, value, ttl)
        if is_good:
            self.good[key] = value

    def _note(self, key, is_good):
        self.time_ms = max(self.time_ms + 1, self.model.time_ms + self.random.randint(60, 800))
        self.writes.append(Write(self.time_ms, key, is_good))

    def live(self, seconds, *, with_orders=False):
        for _ in range(seconds):
            if with_orders and self.random.random() < 0.7:
                self.do_business()
            for key in sorted(self.counters):
                self.put(key, b"%d" % self.model.number, 60)
            for number, key in enumerate(SESSIONS):
                if key in self.model.data and self.model.number % 4 == number:
                    self.model.put(key, self.model.data[key].value, SESSION_TTL_S)
            self.model.mark()

    def do_business(self):
        key = self.random.choice(
            [b"order%d" % self.model.number] * 2 + [self.random.choice(PRICES)]
        )
        self.put(key, b"good%d" % self.model.number)

    def go_wrong(self):
        """Deletes, overwrites or imports a few keys."""
        action = self.random.choice(["delete", "overwrite", "overwrite", "import"])
        for key in self.random.sample(PRICES + SESSIONS, self.random.randint(2, 6)):
            record = self.model.data.get(key)
            if action == "import":
                ttl = self.random.choice([None, None, 9999])
                self.put(b"import%d" % self.random.randrange(3), b"bad", ttl, is_good=False)
            elif action == "delete" and record:
                self._note(key, is_good=False)
                self.model.delete(key)
            elif record or key in PRICES:
                kept_ms = record and record.expiry_ms and record.expiry_ms - self.model.clock(key)
                self.put(key, b"bad", kept_ms and kept_ms / 1000, is_good=False)

    def good_keys(self):
        """The keys that are as they would be without the mistake."""
        values, keys = self.model.values(), {each.key for each in self.writes} - COUNTERS
        return {key for key in keys if values.get(key) == self.good.get(key)}

    def written(self, after_ms, until_ms, *, is_good):
        found = (each for each in self.writes if after_ms < each.time_ms <= until_ms)
        return {each.key for each in found if each.is_good == is_good}


def mark_of(time_ms):
    return time_ms + -time_ms % 1000


def have_an_accident(shop, random):
    """Lets the shop run through a mistake, and returns the operator's options."""
    if random.random() < 0.2:
        shop.counters.add(b"hits")
    shop.live(14)
    shop.live(random.randrange(3), with_orders=True)
    if random.random() < 0.3:
        shop.do_business()
    phases = []
    for _ in range(random.randint(1, 3)):
        count = len(shop.writes)
        while len(shop.writes) == count:
            shop.go_wrong()
        phases.append((shop.writes[count].time_ms, shop.time_ms))
        shop.live(random.choice([1, 1, 4]))
    if random.random() < 0.3:
        shop.counters.add(b"rate")
    shop.live(random.choice([0, 0, 5]))
    quiet_until_ms = shop.model.time_ms + 30
    shop.live(random.choice([0, 1, 3]), with_orders=True)
    shop.live(random.choice([3, 3, 14]))
    begin_ms = random.choice([phases[0]] * 3 + phases)[0]
    end_ms = random.choice([phases[-1], *phases])[1]
    since_ms = random.choice([mark_of(begin_ms), begin_ms, begin_ms - random.randrange(3000)])
    until_ms = random.choice([None, mark_of(end_ms), mark_of(end_ms), end_ms, quiet_until_ms])
    options = {"--since": since_ms, "--until": until_ms and max(since_ms, until_ms)}
    skips = {"--skip-changed": None} if random.random() < 0.5 else {}
    return {name: at for name, at in options.items() if at} | skips


def line_with(words, messages):
    return next((line for line in messages.splitlines() if words in line), "")


def named_in(line):
    listed = re.search(r"keys? \((.*?)\)", line)
    return {key.encode() for key in listed[1].split(", ")} if listed else set()


def options_in(line):
    words = shlex.split(re.search(r"(?:give|add|with)((?: --[a-z-]+(?: '[^']*')?)+)", line)[1])
    return {
        name: parse_time(value) if name in ("--since", "--until") else None
        for name, value in zip(words, [*words[1:], ""], strict=True)
        if name.startswith("--")
    }


def advice_to_follow(shop, options, done):
    """Returns the options of the first advice whose condition holds, or None."""
    if "--until '" in (line := line_with("more changes follow", done.err)):
        advised = options_in(line)
        span = mark_of(options["--until"] - 999), advised["--until"]
        if shop.written(*span, is_good=False) and shop.written(*span, is_good=True) <= COUNTERS:
            return advised
    if done.code == 6:
        return {"--skip-changed": None}
    line = line_with("left to expire", done.err)
    if line and not named_in(line) & shop.good.keys() and "--delete-expiring" not in options:
        return options_in(line)
    return None


def run_and_judge(shop, command, options, since_ms):
    """Runs an undo, and checks that it destroys nothing unannounced. `since_ms` is the time that
    the operator has chosen, whatever was advised since."""
    model, good, records = shop.model, shop.good_keys(), dict(shop.model.data)
    words = [name + (f"={format_time(at)}" if at else "") for name, at in options.items()]
    if "--until" not in options:  # the application writes while the command starts
        model.before_commit = lambda: [shop.put(key, b"0", 60) for key in sorted(shop.counters)]
    done = command("undo", "--all", "--yes", *words)
    model.before_commit, story = None, f"{words}\n{done.err}{done.out.decode()}"
    assert done.code in (0, 6), story
    until_ms = options.get("--until", model.time_ms + 999)
    if done.code:
        conflicts = named_in(line_with("written again later:", done.err))
        is_rate_new = not shop.written(0, since_ms, is_good=True) & {b"rate"}
        assert not (b"rate" in conflicts and is_rate_new), f"a counter refuses the undo: {story}"
        assert "--until" in options or "--until" not in done.err.splitlines()[-1], story
    in_use = set() if "--delete-expiring" in options else {*SESSIONS, *COUNTERS}
    for key in records.keys() & in_use:
        assert key in model.data, f"{key} was in use, and is deleted: {story}"
        lost_ms = records[key].expiry_ms - model.data[key].expiry_ms
        assert key in COUNTERS or lost_ms < 1000, f"a session has lost its renewal: {story}"

    # A time from `history` stands for all writes of its second.
    first_ms = since_ms - (1000 if since_ms % 1000 == 0 else 1)
    inside = shop.written(first_ms, until_ms, is_good=True)
    warned = set().union(*(named_in(each) for each in done.err.splitlines() if "warning" in each))
    is_cut = shop.written(0, first_ms, is_good=False) and "an earlier --since" in done.err
    lost = good - shop.good_keys()
    gone = {key for key in records.keys() - model.data.keys() if key in shop.good}
    spoiled = {key for key, each in model.data.items() if each.value == b"bad"}
    spoiled = {key for key in spoiled if model.data[key] != records.get(key)}
    assert is_cut or not spoiled, f"the undo goes back into the mistake: {story}"
    recent = (shop.written(until_ms - QUIET_MS, until_ms, is_good=each) for each in (False, True))
    if set().union(*recent) <= COUNTERS and until_ms - since_ms > QUIET_MS:
        later = shop.written(until_ms, model.time_ms, is_good=True)
        assert not lost & later, f"good writes after --until are lost: {story}"
    assert not (lost - inside - warned), f"good writes are lost without a warning: {story}"
    assert is_cut or not (gone - inside - warned), f"keys are deleted without a warning: {story}"
    if done.out.startswith(b"undone") and not re.search("warning|more changes", done.err):
        wrong = shop.written(0, model.time_ms, is_good=False) - shop.good_keys()
        expired = named_in(line_with("or expired", done.err)) & {*SESSIONS}
        assert not (wrong - inside - expired), f"a part of the mistake is left in silence: {story}"
    return done


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_loses_no_good_write_unannounced_and_its_advice_does_no_harm(
    seed, in_seconds, command
):
    random = Random(seed)
    shop = Shop(in_seconds, random)
    options = have_an_accident(shop, random)
    since_ms = options["--since"]
    done = run_and_judge(shop, command, options, since_ms)
    for _ in range(RUNS_MAX):
        if not (advised := advice_to_follow(shop, options, done)):
            return
        has_written, good = in_seconds.commits, shop.good_keys()
        shop.live(1)
        options = options | advised
        done = run_and_judge(shop, command, options, since_ms)
        # Until the first commit, advice only completes the command that the operator has chosen.
        assert not has_written or len(shop.good_keys()) >= len(good), (advised, done.err)
    pytest.fail(f"the advice leads nowhere: {done.err}")
