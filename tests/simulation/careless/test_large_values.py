"""After an operator has raised the limit on values, nodes read fewer records at once."""

from kvstore import Delete
from kvstore.client.transport.channel import call_once
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from tests.simulation.careless.site import a_site

KEYS = [b"key-%d" % number for number in range(40)]


def test_no_read_from_the_engine_can_exceed_64_mib(monkeypatch):
    counts, get_many = [], MemoryEngine.get_many

    def counted(engine, keys):
        counts.append(len(keys))
        return get_many(engine, keys)

    async def use(program):
        kv = program.kv
        await kv.put_many(dict.fromkeys(KEYS, "value"))
        for level in ("linearizable", "session"):
            assert list(await kv.get_many(KEYS, consistency=level)) == KEYS
        method, request = (
            Method(pb.GetManyRequest, pb.GetManyResponse),
            pb.GetManyRequest(keys=KEYS),
        )
        response = await call_once(program._open("n1:7001"), method, request, 5.0)
        assert [record.key for record in response.records] == KEYS
        await kv.transaction(then=[*map(Delete, KEYS)])

    with a_site(nodes=1, partitions=1) as site:
        site.start()
        admin = site.admin = site.program()
        site.heal()
        admin.run(admin.kv.configure(value_bytes_max=16 << 20))
        monkeypatch.setattr(MemoryEngine, "get_many", counted)
        admin.run(use(admin))
        site.wait(1.0)
        site.machines[0].kill()
        site.start()
        site.heal()
        admin.run(use(admin))
    assert max(counts) == 4
