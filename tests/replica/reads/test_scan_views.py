"""Views for consistent scans on real hosts: linearizable, bounded, and released when idle."""

import pytest

from kvstore.cluster.ids import GroupId, PartitionId, ReplicaId, group_of
from kvstore.codec.record import record_value
from kvstore.codec.scan import Page, Scan, ViewAction, decode_page
from kvstore.errors import CorruptionError
from kvstore.server.replica.reads import scan_views
from kvstore.server.replica.reads.scan_views import IDLE_TICKS_MAX, VIEW_SHARES, VIEWS_MAX
from kvstore.server.replica.requests import ReadRequest, SectionStatus
from tests.replica.world import LONG_TICKS, RecordedReply, World, value_of

U32_MAX = 2**32 - 1
GROUP = group_of(PartitionId(0))


class ViewHarness:
    """A cluster, with helpers that send scans to partition 0."""

    def __init__(self) -> None:
        self.world = World(size=3)
        self.world.until(self.world.serves)
        leader = self.world.leader_of(GROUP)
        assert leader is not None
        self.leader = leader
        numbers = (b"%05d" % number for number in range(100_000))
        self.keys = [key for key in numbers if self.world.partition_of(key) == 0][:40]

    @property
    def views(self) -> int:
        """The number of open views on the initial leader."""
        return len(self.world.members[self.leader].host.parts.scan_views)

    def put(self, key: bytes, value: bytes) -> None:
        answer = self.world.put(key, value)
        self.world.until(lambda: answer.response is not None)
        assert answer.status is SectionStatus.OK

    def fill(self, value: bytes) -> None:
        for key in self.keys:
            self.put(key, value)

    def send(
        self,
        action: ViewAction,
        start: bytes = b"",
        *,
        view: int = 1,
        at: ReplicaId | None = None,
        group: GroupId = GROUP,
    ) -> RecordedReply:
        """Sends a scan without waiting for its response."""
        reply = RecordedReply()
        scan = Scan(start, None, 10, U32_MAX, view_action=action, view=view)
        host = self.world.members[self.leader if at is None else at].host
        host.read(group, ReadRequest(reply, 0, scan), LONG_TICKS)
        return reply

    def call(self, action: ViewAction, start: bytes = b"", **more: int) -> RecordedReply:
        reply = self.send(action, start, **more)  # type: ignore[arg-type]  # numbers are ids
        self.world.until(lambda: reply.response is not None)
        return reply

    def page(self, action: ViewAction, start: bytes = b"", **more: int) -> Page:
        reply = self.call(action, start, **more)
        assert reply.response is not None
        assert reply.status is SectionStatus.OK, reply.response
        return decode_page(reply.response.result)

    def read_all(self, view: int = 1) -> dict[bytes, bytes]:
        """Reads all keys and values of an open view."""
        found: dict[bytes, bytes] = {}
        start, more = b"", True
        while more:
            page = self.page(ViewAction.READ, start, view=view)
            found |= zip(page.keys, map(record_value, page.records), strict=True)
            start, more = page.keys[-1] + b"\0", page.more
        return found


@pytest.fixture
def stage() -> ViewHarness:
    return ViewHarness()


def test_a_view_stays_as_it_was_when_it_was_opened(stage: ViewHarness) -> None:
    stage.fill(b"before")
    first = stage.page(ViewAction.OPEN)
    assert first.revision == len(stage.keys)
    stage.fill(b"after")
    assert stage.read_all() == dict.fromkeys(stage.keys, b"before")
    assert stage.page(ViewAction.READ).revision == first.revision
    assert stage.page(ViewAction.NONE).records != first.records


def test_a_view_shows_every_write_that_was_acknowledged_before(stage: ViewHarness) -> None:
    stage.put(stage.keys[0], b"acknowledged")
    page = stage.page(ViewAction.OPEN)
    assert [record_value(record) for record in page.records] == [b"acknowledged"]


def test_a_leader_that_is_cut_off_opens_no_view(stage: ViewHarness) -> None:
    """It believes that it still leads, although others may have accepted writes since."""
    stage.fill(b"old")
    stage.world.isolate(stage.leader)
    asked = stage.send(ViewAction.OPEN)
    stage.world.run()
    assert asked.response is None
    stage.world.until(lambda: asked.response is not None)
    assert asked.status is not SectionStatus.OK
    assert stage.views == 0


def test_a_retried_open_returns_the_existing_view(stage: ViewHarness) -> None:
    stage.fill(b"before")
    first = stage.page(ViewAction.OPEN)
    stage.fill(b"after")
    assert stage.page(ViewAction.OPEN) == first
    assert stage.views == 1


def test_a_view_survives_the_loss_of_leadership(stage: ViewHarness) -> None:
    stage.fill(b"before")
    stage.page(ViewAction.OPEN)
    stage.world.isolate(stage.leader)
    stage.world.until(lambda: stage.world.leader_of(GROUP) != stage.leader)
    stage.fill(b"after")
    assert stage.read_all() == dict.fromkeys(stage.keys, b"before")


def test_a_view_is_not_found_under_another_partition_or_id(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)
    elsewhere = stage.world.leader_of(GroupId(GROUP + 1))
    assert elsewhere is not None
    for reply in (
        stage.call(ViewAction.READ, group=GroupId(GROUP + 1), at=elsewhere),
        stage.call(ViewAction.READ, view=2),
        stage.call(ViewAction.KEEP, view=2),
    ):
        assert reply.response is not None
        assert reply.status is SectionStatus.EXPIRED
        assert "Restart the scan" in reply.response.detail


def test_a_follower_without_the_view_redirects_to_the_leader(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)
    other = next(me for me in stage.world.members_ids if me != stage.leader)
    reply = stage.call(ViewAction.READ, at=other)
    assert reply.response is not None
    assert (reply.status, reply.response.leader) == (SectionStatus.NOT_LEADER, stage.leader)


def test_a_new_leader_has_no_view(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)
    stage.world.isolate(stage.leader)
    stage.world.until(lambda: stage.world.leader_of(GROUP) != stage.leader)
    new = stage.world.leader_of(GROUP)
    assert new is not None
    assert stage.call(ViewAction.READ, at=new).status is SectionStatus.EXPIRED


def test_a_view_that_is_closed_is_gone(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)
    assert stage.views == 1
    for _twice in range(2):
        assert stage.page(ViewAction.CLOSE) == Page([], [], more=False)
    assert stage.views == 0
    assert stage.call(ViewAction.READ).status is SectionStatus.EXPIRED


def test_an_idle_view_expires(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN, view=1)
    stage.page(ViewAction.OPEN, view=2)
    stage.page(ViewAction.OPEN, view=3)
    stage.world.tick(IDLE_TICKS_MAX - 20)
    assert stage.page(ViewAction.KEEP, view=2).keys == []
    assert stage.page(ViewAction.READ, view=3).keys
    stage.world.tick(21)
    assert stage.views == 2
    assert stage.call(ViewAction.READ, view=1).status is SectionStatus.EXPIRED
    stage.world.tick(IDLE_TICKS_MAX + 1)
    assert stage.views == 0


def test_open_views_are_limited_and_closing_one_frees_a_slot(stage: ViewHarness) -> None:
    stage.fill(b"v")
    for view in range(1, VIEWS_MAX + 1):
        stage.page(ViewAction.OPEN, view=view)
    refused = stage.call(ViewAction.OPEN, view=VIEWS_MAX + 1)
    assert refused.response is not None
    assert refused.status is SectionStatus.OVERLOADED
    assert f"{VIEWS_MAX} views are being read" in refused.response.detail
    assert stage.views == VIEWS_MAX
    stage.page(ViewAction.OPEN, view=1)
    stage.page(ViewAction.CLOSE, view=7)
    stage.page(ViewAction.OPEN, view=VIEWS_MAX + 1)


def test_the_view_limit_allows_two_scans_of_all_partitions(
    stage: ViewHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scan_views, "VIEWS_MAX", 1)
    stage.put(stage.keys[0], b"v")
    groups = len(stage.world.members[stage.leader].host.replicas)
    for view in range(2 * groups):
        stage.page(ViewAction.OPEN, view=view)
    assert stage.call(ViewAction.OPEN, view=2 * groups).status is SectionStatus.OVERLOADED


def test_a_node_that_stops_releases_its_views_and_rejects_scans(stage: ViewHarness) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)
    stage.world.members[stage.leader].host.stop()
    assert stage.views == 0
    assert stage.send(ViewAction.READ).status is SectionStatus.UNAVAILABLE


def test_corruption_found_in_a_view_stops_the_node(
    stage: ViewHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage.fill(b"v")
    stage.page(ViewAction.OPEN)

    def damaged(*_arguments: object, **_named: object) -> None:
        raise CorruptionError("a block does not match its checksum")

    monkeypatch.setattr("kvstore.proof.simulation.runtime.memory_engine.MemoryView.scan", damaged)
    assert stage.send(ViewAction.READ).status is SectionStatus.UNAVAILABLE
    (problem,) = stage.world.problems()
    assert isinstance(problem, CorruptionError)
    assert stage.views == 0


def test_ordinary_reads_see_new_writes_while_a_view_is_open(stage: ViewHarness) -> None:
    stage.fill(b"before")
    stage.page(ViewAction.OPEN)
    stage.put(stage.keys[0], b"after")
    read = stage.world.get(stage.keys[0])
    stage.world.until(lambda: read.response is not None)
    assert value_of(read) == b"after"


def test_views_are_limited_per_user_and_in_total() -> None:
    stage = ViewHarness()
    host = stage.world.members[stage.leader].host
    state = host.replicas[GROUP].state
    numbers = iter(range(1, 10_000))

    def opens(user: str) -> bool:
        scan = Scan(b"", None, 10, U32_MAX, view_action=ViewAction.OPEN, view=next(numbers))
        return host.parts.scan_views.open(GROUP, state, scan, user).status is SectionStatus.OK

    for user in range(VIEW_SHARES):
        assert [opens(f"user{user}") for _ in range(VIEWS_MAX + 1)] == [True] * VIEWS_MAX + [False]
    assert not opens("one more")


def test_a_page_of_a_view_carries_its_index_for_the_caller_s_session() -> None:
    stage = ViewHarness()
    stage.put(stage.keys[0], b"v")
    applied = stage.world.members[stage.leader].host.replicas[GROUP].state.applied_index
    assert stage.call(ViewAction.OPEN).response.index == applied
