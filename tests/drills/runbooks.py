"""The disasters of docs/operate/disasters.md, each with the steps that follow it."""

import re
import shutil
import time
from contextlib import ExitStack, closing
from datetime import datetime

from tests.drills.application import Connection
from tests.drills.bank import TOTAL
from tests.drills.commands import TIMEOUT_S
from tests.drills.drill import Drill
from tests.drills.ledger import REDIS, UNREADABLE, State, require_equal, require_one_of
from tests.drills.repairs import Loss, Source, refill_empty_partitions, return_to_one_moment
from tests.drills.site import Site
from tests.support.waiting import block_until


def _ordinary_day(drill: Drill) -> State:
    """Works, and takes a backup file halfway. Returns the state in that file."""
    drill.change_users(drill.main)
    drill.app.work(10)
    drill.app.leave_traces()
    with drill.bank.transferring(drill.main):
        drill.shell.run(f"backup nightly.backup {drill.main.flags}")
    saved = drill.ledger.state
    drill.app.work(15)
    drill.await_copies()
    return saved


def _doomed_work(drill: Drill) -> State:
    """Makes writes that the cluster will lose. Returns the state that the backup has then."""
    drill.app.work()
    drill.app.leave_traces()
    drill.await_copies()
    drill.end_coverage()
    return drill.ledger.state


def _listed(plan: str, effect: str) -> set[int]:
    """Returns the partitions for which `recover` has announced `effect`."""
    line = re.search(rf"partitions {effect}.*: (.*)", plan)
    runs = [[*map(int, run.split("-"))] for run in line[1].split(",")] if line else []
    return {number for run in runs for number in range(run[0], run[-1] + 1)}


def _recover(drill: Drill, what: str) -> None:
    """Recovers the main site, and lets the application and the backup log in again."""
    keeps_tokens = drill.random.random() < 0.4
    line = f"recover {what} --yes {drill.main.flags}{' --keep-tokens' * keeps_tokens}"
    drill.interrupt(line)
    drill.shell.run(line)
    drill.stop_mirror()
    if not keeps_tokens:
        drill.issue_tokens()
        if drill.backup is not None:
            drill.start_backup(drill.main)
    drill.start_application(drill.main)


def _stop_services(drill: Drill) -> None:
    """Follows the first step of both runbooks. In odd seeds, the backup keeps running."""
    drill.app.stop()
    drill.stop_mirror()
    if drill.seed % 2 == 0:
        drill.stop_backup()


def _protect_again(drill: Drill) -> None:
    if drill.backup is None:
        drill.start_backup(drill.main)
    drill.start_mirror(overwrite=True)
    drill.finish()


def lose_majority(drill: Drill, source: Source, *, nodes: int, refills: bool = False) -> None:
    """One node survives, which has missed the last writes. Of four nodes, it lacks a partition."""
    drill.set_up(nodes)
    site, shell, ledger = drill.main, drill.shell, drill.ledger
    in_file, survivor = _ordinary_day(drill), drill.random.choice(site.nodes)
    block_until(lambda: shell.start(f"scrub {site.flags}").wait().code == 0, within_s=TIMEOUT_S)
    with drill.bank.transferring(site):
        site.kill(survivor)
    survived = ledger.state
    recorded = _doomed_work(drill)
    with drill.bank.transferring(site):
        site.lost = [node for node in site.nodes if node != survivor]
        site.kill(*site.lost)
    saved, lost_s = in_file if source is Source.FILE else recorded, time.time()
    _stop_services(drill)

    site.cluster.start(survivor, wait=False)
    lost = f"--lost {','.join(site.lost)}"
    plan = shell.run(f"recover {lost} --dry-run --backup survivors.backup {site.flags}").out
    empty = _listed(plan, "have no copy")
    assert bool(empty) == (nodes > 3), plan
    _recover(drill, lost)
    found = drill.app.read()
    kept = {k: v for k, v in survived.items() if drill.app.kv.locate(k).partition not in empty}
    without_pages = {k: v for k, v in found.items() if v == UNREADABLE and empty and k in kept}
    require_equal(found, kept | without_pages, "after the recovery")
    assert site.guests(shell) == ledger.users
    ledger.continue_from(found, ledger.users)

    for _ in range(2):
        site.cluster.add()
    status = f"rebalance status {site.flags}"
    block_until(lambda: shell.start(status).has_ended(TIMEOUT_S) and _is_settled(drill), "settled")
    repair = refill_empty_partitions if refills else return_to_one_moment
    repair(drill, Loss(lost_s, source, saved, empty))
    _protect_again(drill)


def _is_settled(drill: Drill) -> bool:
    if drill.shell.jobs[-1].code != 0:
        time.sleep(1)  # each question costs a process
    return drill.shell.jobs[-1].code == 0


def roll_back(drill: Drill, source: Source) -> None:
    """All volumes are put back to a copy that lacks the last writes."""
    drill.set_up(drill.random.choice((1, 1, 3)))
    site, ledger = drill.main, drill.ledger
    volumes, copies = site.cluster.data_dir, drill.shell.folder / "copies"
    _ordinary_day(drill)
    with drill.bank.transferring(site):
        site.kill()
    for node in site.nodes:
        shutil.copytree(volumes / node, copies / node)
    copied = ledger.entries[-1]
    site.cluster.up()
    drill.change_users(site)
    saved = _doomed_work(drill)
    drill.app.stop()
    with drill.bank.transferring(site):
        drill.shell.run(f"backup nightly.backup --force {site.flags}")
        lost_s = time.time()
        site.kill()
    drill.stop_mirror()
    _stop_services(drill)
    for node in site.nodes:
        shutil.rmtree(volumes / node)
        (copies / node).rename(volumes / node)

    site.cluster.up()
    _recover(drill, "--rolled-back")
    require_equal(drill.app.read(), copied.state, "after the recovery")
    assert site.guests(drill.shell) == copied.users
    ledger.continue_from(copied.state, copied.users)
    assert drill.bank.total(site) == TOTAL
    return_to_one_moment(drill, Loss(lost_s, source, saved))
    _protect_again(drill)


def roll_back_unevenly(drill: Drill, *, writer: str | None) -> None:
    """Two volumes were copied during transfers, are older than the third, and start first.

    Before the third node starts, their `writer` is a client, or a gateway that nobody has stopped.
    """
    drill.set_up(3)
    site, shell = drill.main, drill.shell
    newest, *older = drill.random.sample(site.nodes, 3)
    _ordinary_day(drill)
    with ExitStack() as forgotten:
        if writer == "gateway":
            gateway = forgotten.enter_context(closing(Connection(shell, site, "app.token")))
            forgotten.enter_context(gateway.redis.pubsub()).subscribe("idle")
        saved = _put_back_older_volumes(drill, newest, older)
        for node in older:
            site.cluster.start(node, wait=False)
        block_until(lambda: shell.start(f"count {site.flags}").wait().code == 0, within_s=TIMEOUT_S)
        if writer == "client":
            shell.run(f"put late write {site.flags}")
        elif writer == "gateway":
            before = _revisions(drill)
            # The gateway may have noticed the rollback, and closed the subscriber's connection.
            forgotten.enter_context(gateway.redis.pubsub()).subscribe("idle")
            block_until(lambda: _revisions(drill) != before, "it writes", within_s=TIMEOUT_S)
        site.cluster.start(newest, wait=False)
        plan = _recover_with_choice(drill, {"client": "older", "gateway": "newer"}.get(writer))
    drill.excuse_outdated_nodes()
    drill.start_application(site)
    assert site.guests(shell) == drill.ledger.users
    assert drill.bank.total(site) == TOTAL
    set_aside = dict(re.findall(r"(\w+) may have .* saves them as (\S+) ", plan))
    assert set_aside.keys() == {"client": {newest}, "gateway": {*older}}.get(writer, set()), plan
    if writer == "client":
        assert drill.app.kv.get("late") == b"write"
        file = next((site.cluster.data_dir / newest).rglob(set_aside[newest]))
        shutil.copy(file, shell.folder / "nightly.backup")
        return_to_one_moment(drill, Loss(time.time(), Source.FILE, saved))
    require_equal(drill.app.read(), saved, "after the recovery")
    _protect_again(drill)


def _put_back_older_volumes(drill: Drill, newest: str, older: list[str]) -> State:
    """Leaves all nodes stopped. Returns the state that only the volume of `newest` has."""
    site, shell = drill.main, drill.shell
    volumes, copies = site.cluster.data_dir, shell.folder / "copies"
    with drill.bank.transferring(site):
        for node in older:
            site.cluster.pause(node)
        for node in older:
            shutil.copytree(volumes / node, copies / node)
        for node in older:
            site.cluster.resume(node)
    drill.change_users(site)
    with drill.bank.transferring(site):
        saved = _doomed_work(drill)
    drill.stop_backup()
    _stop_services(drill)
    assert drill.bank.total(site) == TOTAL
    block_until(lambda: shell.start(f"scrub {site.flags}").wait().code == 0, within_s=TIMEOUT_S)
    for node in (newest, *older):
        site.cluster.stop(node)
    for node in older:
        shutil.rmtree(volumes / node)
        (copies / node).rename(volumes / node)
    return saved


def _revisions(drill: Drill) -> dict[bytes, int]:
    """Returns the revision of each key without a TTL."""
    with drill.client(drill.main, "ada") as kv:
        return {key: each.mod_revision for key, each in kv.scan_records() if not each.expiry_ms}


def _recover_with_choice(drill: Drill, keep: str | None) -> str:
    """Returns the plan of a recovery, which must ask if `keep` is given, and only then."""
    line = f"recover --rolled-back --yes --keep-tokens {drill.main.flags}"
    if keep is None:
        return drill.shell.run(line).out
    question = drill.shell.start(line).wait()
    assert question.code == 2, question
    line = re.search(rf"kvstore (recover .*--keep {keep} .*)", question.out)[1]
    first = drill.interrupt(line)
    return (first.out if first else "") + drill.shell.run(line).out


def lose_all_nodes(drill: Drill, source: Source) -> None:
    """A new cluster of another shape gets the users and keys of a backup."""
    drill.set_up(1)
    shell, ledger = drill.shell, drill.ledger
    in_file = _ordinary_day(drill)
    current_s = time.time()
    drill.app.work()
    drill.app.stop()
    drill.end_coverage()
    with drill.bank.transferring(drill.main):
        drill.main.kill()
    drill.stop_backup()
    drill.stop_mirror()

    drill.main = site = drill.new_site(drill.random.choice((1, 1, 3)))
    backup = "nightly.backup" if source is Source.FILE else drill.archive
    shell.run(f"restore {backup} --users-only {site.as_node}", token_file="")
    drill.await_end_of_sessions()
    line = f"restore {backup} --verify {site.flags}"
    first = drill.interrupt(line)
    if first is None or first.code != 0:
        shell.run(line if first is None else f"{line} --resume")
    assert not drill.ended_sessions(site)
    drill.start_application(site)
    found = drill.app.read()
    if source is Source.FILE:
        require_equal(found, in_file, "after the restore")
    else:
        require_one_of(found, ledger.between(current_s), "after the restore")
    assert drill.bank.total(site) == TOTAL
    assert site.guests(shell) == ledger.users
    ledger.continue_from(found, ledger.users)
    drill.start_backup(site, in_new_directory=True)
    drill.start_mirror(overwrite=True, yes=True)
    drill.await_copies()  # the mirror removes only the users that it has seen in both clusters
    drill.finish()


def _switch_over(drill: Drill, source: Site, target: Site, flags: str = "") -> None:
    line = f"switchover {source.flags} {target.as_target} --to-token-file ada.token {flags}"
    first = drill.interrupt(line)
    if first is None or first.code != 0:
        drill.shell.run(line)
    drill.start_application(target)
    require_equal(drill.app.read(), drill.ledger.state, "after the switchover")
    assert target.guests(drill.shell) == drill.ledger.users


def lose_site(drill: Drill, *, returns: bool) -> None:
    """The standby is promoted. The old site `returns` with its data, or is built anew."""
    drill.set_up(1)
    shell, ledger, standby = drill.shell, drill.ledger, drill.standby
    _ordinary_day(drill)
    current_s = time.time()
    drill.app.work(60)
    drill.app.stop()
    drill.end_coverage()
    with drill.bank.transferring(drill.main):
        drill.main.kill()

    first = drill.interrupt(f"promote {standby.flags}")
    promotion = shell.start(f"promote {standby.flags}").wait()
    assert promotion.code == 0 or (first and "promoted already" in promotion.output), promotion
    drill.stop_mirror()
    drill.start_application(standby)
    found = drill.app.read()
    if promised := re.search(r"has every write of cluster \w+ before (.*)", promotion.out):
        current_s = max(current_s, datetime.fromisoformat(promised[1]).timestamp())
    require_one_of(found, ledger.between(current_s), "after the promotion")
    assert drill.bank.total(standby) == TOTAL
    assert standby.guests(shell) == ledger.users
    ledger.continue_from(found, ledger.users)
    drill.start_backup(standby, in_new_directory=True)
    drill.await_copies()
    drill.app.work()
    drill.change_users(standby)

    if returns:
        drill.main.cluster.up()
        shell.run(f"backup old-site.backup {drill.main.flags}")
    else:
        drill.main = drill.new_site()
        drill.copy_users(standby, drill.main)
    drill.end_coverage()
    _switch_over(drill, standby, drill.main, "--overwrite")
    ledger.continue_from(ledger.state, ledger.users)
    drill.start_backup(drill.main, in_new_directory=True)
    drill.start_mirror()
    drill.finish()


def rehearse(drill: Drill) -> None:
    """The application moves to the standby and back, and loses no write."""
    drill.set_up(drill.random.choice((1, 1, 3)))
    _ordinary_day(drill)
    drill.verify_mirror()
    drill.stop_mirror()
    drill.app.work()
    drill.change_users(drill.main)
    drill.end_coverage()
    _switch_over(drill, drill.main, drill.standby)
    drill.app.work()
    _switch_over(drill, drill.standby, drill.main)
    drill.start_mirror()
    drill.finish()


def undo_mistake(drill: Drill) -> None:
    """A job destroys the orders, which are undone, and the hashes, which need a restore."""
    drill.set_up(1)
    app, shell, ledger = drill.app, drill.shell, drill.ledger
    _ordinary_day(drill)
    flags = f"--backup {drill.archive} {drill.main.flags}"

    def last_change(keys: str) -> str:
        return shell.run(f"history {keys} --summary --limit 1 {flags}").out.split("\t")[0]

    good, before = ledger.state, last_change("beat")
    drill.end_coverage()
    orders = [key for key in good if key.startswith("app/order/")]
    with app.kv.begin() as txn:
        txn.put("app/order/new", "wrong")
        for key in orders:
            txn.delete(key) if drill.random.random() < 0.5 else txn.put(key, "wrong")
    app.redis.flushdb()
    mistake = last_change("--prefix app/order/")
    app.kv.put(later := orders[0], "a good write")

    times = f"--since '{mistake}' --until '{mistake}'"
    line = f"undo --prefix app/order/ {times} --skip-changed --yes {flags}"
    drill.interrupt(line)
    shell.run(line)
    line = f"restore {drill.archive} --at '{before}' --prefix {REDIS} --replace --yes"
    drill.interrupt(f"{line} {drill.main.flags}")
    shell.run(f"{line} {drill.main.flags}")
    require_equal(found := app.read(), {**good, later: b"a good write"}, "after the undo")
    ledger.continue_from(found, ledger.users)
    drill.finish()
