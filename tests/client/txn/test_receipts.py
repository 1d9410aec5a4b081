"""The receipts of a transaction that spans partitions."""

from kvstore import Compare, Put
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.simulation.stage import a_stage, key_in


def is_write(_node, request):
    return kv_pb2.SECTION_KIND_WRITE in getattr(request, "kinds", ())


def test_a_retried_transaction_gives_only_the_receipts_of_its_last_attempt():
    keys, receipts = [key_in(0), key_in(1)], []
    with a_stage() as stage:
        program, rival = stage.program(), stage.program()
        job = program.kv.transaction(
            [Compare.value(keys[1], "!=", "new")],
            [Put(key, "new") for key in keys],
            receipts=receipts,
        )
        transaction = program.start_until(job, is_write)
        rival.run(rival.kv.put(keys[1], "changed"))
        program.release()
        assert stage.result(transaction)
        written = [rival.run(rival.kv.get_record(key)).mod_revision for key in keys]
    assert [(each.partition, each.revision) for each in receipts] == list(enumerate(written))
