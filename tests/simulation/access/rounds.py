"""One seed: users lose and regain rights beside faults, while all their tokens stay in use."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

from kvstore import AsyncClient, Consistency, KVStoreError, PermissionDenied, Unauthenticated
from kvstore.client.admin.access import CHANGE_ACCESS, GET_ACCESS, UserManager
from kvstore.client.consistency import Receipt, Stale
from kvstore.cluster.errors import STALE_USERS
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.security.access import Role
from tests.simulation.access.judge import Judge, Period, Right
from tests.simulation.access.site import GET, PUT, Site, a_site
from tests.simulation.stage import Program

USERS = ("ada", "bob")
FAULTS = ("full disk", "no space at all", "pause", "crash", "power cut", "cut", "rejoin")
FAULTS_PER_SEED = 3
ALL_RIGHTS = frozenset(Right)
SMALLER_ROLES = (ALL_RIGHTS - {Right.ADMIN}, {Right.LOGIN, Right.READ}, {Right.LOGIN})
TOKENS_IN_USE = 3
TIMEOUT_S = 1.0
CALLS_PER_S = 20

Executors = list[str | None]
"""The nodes that have executed a call. None stands for the meta group's leader."""


def role_of(user: str, rights: frozenset[Right]) -> Role:
    own = (f"{user}/".encode(),)
    reads, writes = own * (Right.READ in rights), own * (Right.WRITE in rights)
    return Role(user, reads, writes, Right.ADMIN in rights)


class Round:
    def __init__(self, site: Site) -> None:
        self.site, self.judge = site, Judge()
        self.random = site.cluster.kernel.random("access")
        self.nodes = list(site.cluster.machines.values())
        self.rights = dict.fromkeys(USERS, ALL_RIGHTS)
        self.tokens = {user: [site.add_user(role_of(user, ALL_RIGHTS))] for user in USERS}
        self.programs: dict[str, Program] = {}
        for user in USERS:
            self._begin_period(self.tokens[user][0], ALL_RIGHTS)

    @property
    def now_s(self) -> float:
        return self.site.cluster.now_s

    def run(self, faults: tuple[str, ...]) -> None:
        self._observe()
        self._keep_calling()
        for _ in range(FAULTS_PER_SEED):
            self._inject(self.random.choice(faults))
            self.site.wait(self.random.choice((0.5, 4.5)))

    # --- what the judge knows of the nodes

    def _observe(self) -> None:
        self.site.cluster.kernel.schedule_after(0.05, self._observe)
        known, leaders = self.judge.known, self.site.meta_leaders()
        led = [
            followers
            for leader in leaders
            if 2 * len(followers := [n for n in self.nodes if self._can_follow(n, leader)])
            > len(self.nodes)
        ]
        for node in self.nodes:
            if node.is_up:
                known[node.name] = max(known.get(node.name, 0), node.host.meta.access.epoch)
            if not any(node in followers for followers in led):
                self.judge.out_of_touch_s[node.name] = self.now_s

    def _can_follow(self, node: SimulatedNode, leader: SimulatedNode) -> bool:
        """A full disk is no excuse while the commit log still has room."""
        link = self.site.cluster.network.link
        return (
            node in self.site.cluster.nodes
            and node.host.meta.map is not None
            and node.commit_log.has_space
            and not node.host.parts.pipeline.is_refused
            and (node is leader or link(node.name, leader.name).is_healthy)
        )

    # --- changes of users

    def _begin_period(self, token: str, rights: frozenset[Right]) -> None:
        epoch = max(node.host.meta.access.epoch for node in self.site.cluster.up_nodes)
        self.judge.periods.setdefault(token, []).append(Period(rights, self.now_s, epoch))

    async def _change(self) -> None:
        """Replaces a user's token, or shrinks or restores the user's role."""
        user = self.random.choice(USERS)
        old = self.tokens[user][-1]
        self.judge.periods[old][-1].until_s = self.now_s
        if self.random.random() < 0.5:
            new = self.site.make_token()
            users = UserManager(self.site.operator.kv, make_token=lambda: new)
            await self.site.change(lambda _: users.new_token(user, revoke_others=True))
            self._begin_period(old, frozenset())
            self._begin_period(new, self.rights[user])
            self.tokens[user].append(new)
            for _ in range(4):  # a new token is used at once
                self._start_call(user, new)
        else:
            smaller = frozenset(self.random.choice(SMALLER_ROLES))
            rights = self.rights[user] = smaller if self.rights[user] == ALL_RIGHTS else ALL_RIGHTS
            await self.site.change(lambda users: users.set_role(role_of(user, rights)))
            self._begin_period(old, rights)

    # --- faults

    def _inject(self, fault: str) -> None:
        """Changes a user during `fault` or, for a crash, just before it. Then repairs the fault."""
        site, random = self.site, self.random
        node = random.choice(self.nodes)
        others = [each for each in self.nodes if each is not node]
        site.cluster.kernel.record("fault", fault, node.name)
        if fault in ("crash", "power cut", "rejoin"):
            site.operator.run(self._change())
            site.wait(random.uniform(0.0, 0.3))
            self._crash(fault, node, others)
            return
        if fault == "pause":
            node.pause()
            repair: Callable[[], object] = node.resume
        elif fault == "cut":
            repair = site.cut(node, random.sample(others, random.randint(1, len(others))))
        else:
            full = random.sample(self.nodes, random.choice((1, 1, len(self.nodes))))
            for each in full:
                site.fill_disk(each) if fault == "full disk" else site.fill_disk(each, 0)
            repair = partial(self._free_space, full)
        site.wait(random.uniform(0.0, 3.0))
        change = site.operator.start(self._change())
        site.wait(random.uniform(0.5, 6.0))
        repair()
        site.result(change)

    def _free_space(self, nodes: list[SimulatedNode]) -> None:
        for node in nodes:
            node.files.capacity_bytes = None

    def _crash(self, fault: str, node: SimulatedNode, others: list[SimulatedNode]) -> None:
        site = self.site
        if fault == "rejoin" and site.cluster.quorums.may_lose_data(node.name):
            site.cluster.quorums.expect_rebuilding(node.name)
            node.wipe("wiped")
            node.rejoins = True
            self.judge.known[node.name] = 0
        node.crash()
        if fault == "power cut":
            for each in others:
                each.crash()
        site.wait(self.random.uniform(0.1, 1.0))
        node.start()
        site.wait(7.0 if fault == "power cut" else 2.0)  # longer than a node waits for a majority
        for each in others:
            each.start()

    # --- calls

    def _keep_calling(self) -> None:
        delay_s = self.random.expovariate(CALLS_PER_S)
        self.site.cluster.kernel.schedule_after(delay_s, self._keep_calling)
        user = self.random.choice(USERS)
        self._start_call(user, self.random.choice(self.tokens[user][-TOKENS_IN_USE:]))

    def _start_call(self, user: str, token: str) -> None:
        site, node = self.site, self.random.choice(self.nodes).name
        key = f"{user}/{self.random.randrange(8)}".encode()
        if token not in self.programs:
            self.programs[token] = site.program(token, timeout_s=TIMEOUT_S)
        if self.random.random() < 0.4:
            program = self.programs[token]
            name, needs, make = self.random.choice(CLIENT_CALLS)
            work = partial(_with_receipts, make, program.kv, key)
        else:
            program = site.stranger
            name, needs, method, make_request = self.random.choice(PLAIN_CALLS)
            name = f"{name} through {node}"

            async def work() -> Executors:
                response = await site.call(node, token, method, make_request(key), TIMEOUT_S)
                return [None if needs is Right.ADMIN else response.receipt.node_id]

        task = program.start(self._judged(f"{user}'s {name}", token, needs, work))
        task.add_done_callback(self._fail_on_error)

    def _fail_on_error(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and isinstance(problem := task.exception(), Exception):
            self.site.cluster.kernel.fail(problem)

    async def _judged(
        self, name: str, token: str, needs: Right, work: Callable[[], Awaitable[Executors]]
    ) -> None:
        judge = self.judge
        call = judge.begin(name, token, needs, self.now_s)
        try:
            executors = await work()
        except (KVStoreError, CallFailed) as problem:
            code = problem.code if isinstance(problem, CallFailed) else None
            is_login = code is Code.UNAUTHENTICATED or isinstance(problem, Unauthenticated)
            if is_login or code is Code.PERMISSION_DENIED or isinstance(problem, PermissionDenied):
                judge.refused(call, str(problem), self.now_s, is_login=is_login)
            elif STALE_USERS in str(problem):
                judge.put_off(call, str(problem), self.now_s)
        else:
            for node in executors:
                judge.served(call, node, self.now_s)


async def _with_receipts(
    make: Callable[..., Awaitable[object]], kv: AsyncClient, key: bytes
) -> Executors:
    receipts: list[Receipt] = []
    await make(kv, key, receipts=receipts)
    return [each.node for each in receipts]


def _get(level: object) -> Callable[..., Awaitable[object]]:
    return lambda kv, key, **more: kv.get_many([key], consistency=level, **more)


async def _scan(kv: AsyncClient, key: bytes, **more: list[Receipt]) -> object:
    return [each async for each in kv.scan(prefix=key, consistency=Consistency.SESSION, **more)]


CLIENT_CALLS = (
    ("put", Right.WRITE, lambda kv, key, **more: kv.put(key, b"x", **more)),
    ("delete", Right.WRITE, lambda kv, key, **more: kv.delete(key, **more)),
    ("get", Right.READ, _get(Consistency.LINEARIZABLE)),
    ("session get", Right.READ, _get(Consistency.SESSION)),
    ("stale get", Right.READ, _get(Stale(30.0))),
    ("session scan", Right.READ, _scan),
)
PLAIN_CALLS = (
    ("Put", Right.WRITE, PUT, lambda key: kv_pb2.PutRequest(key=key, value=b"x")),
    ("Get", Right.READ, GET, lambda key: kv_pb2.GetRequest(key=key)),
    (
        "session Get",
        Right.READ,
        GET,
        lambda key: kv_pb2.GetRequest(key=key, consistency=kv_pb2.CONSISTENCY_SESSION),
    ),
    ("GetAccess", Right.ADMIN, GET_ACCESS, lambda _key: admin_pb2.GetAccessRequest()),
    # The user exists, so the version of the users changes only when the operator changes them.
    (
        "ChangeAccess",
        Right.ADMIN,
        CHANGE_ACCESS,
        lambda _key: admin_pb2.ChangeAccessRequest(add_user=USERS[0]),
    ),
)


def run_round(seed: int, faults: tuple[str, ...] = FAULTS) -> Counter[str]:
    """Runs one seed, and returns how many calls got each verdict. Raises Violation."""
    with a_site(seed=seed, nodes=5 if seed % 5 == 4 else 3, partitions=2) as site:
        round_ = Round(site)
        round_.run(faults)
        return round_.judge.verdicts
