"""Patroni's class for etcd, without PostgreSQL. The test kills a node when this program prints `leading`."""

from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import get_mpp


def database(name):
    hosts = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
    times = {"ttl": 6, "loop_wait": 1, "retry_timeout": 5}
    return Etcd3({"scope": "demo", "namespace": "/service", "name": name, "hosts": hosts, **times}, get_mpp({}))


primary, standby = database("pg1"), database("pg2")
assert primary.initialize(create_new=True, sysid="1")
assert not standby.initialize(create_new=True, sysid="2")
for member in (primary, standby):
    assert member.touch_member({"state": "running"})
assert primary.attempt_to_acquire_leader()
assert not standby.attempt_to_acquire_leader()
print("leading", flush=True)

# The primary keeps its role while the cluster replaces the node.
for position in range(8):
    assert primary.update_leader(primary.get_cluster(), position)
    # Patroni does not retry this write, which fails if the leader dies meanwhile. Its next loop repeats it.
    assert any(standby.touch_member({"state": "running"}) for _ in range(3))
    assert standby.get_cluster().leader.name == "pg1"
    primary.watch(None, 1)

# The primary has stopped.
while not standby.get_cluster().is_unlocked():
    standby.touch_member({"state": "running"})
    standby.watch(None, 1)
assert standby.attempt_to_acquire_leader()
assert standby.get_cluster().leader.name == "pg2"
print("replaced", flush=True)
