"""Uses python3-etcd3, which speaks gRPC. The argument is JSON: the settings of its client."""
import io
import json
import os
import queue
import sys

import etcd3
import grpc

settings = json.loads(sys.argv[1])
client = etcd3.client(timeout=60, **settings)
key = "/service/etcd3/key"

events = queue.Queue()
watch = client.add_watch_prefix_callback("/service/etcd3/", lambda answer: [events.put(e) for e in answer.events])
client.put(key, "one")
assert client.get(key)[0] == b"one"
assert client.replace(key, "one", "two")
assert not client.replace(key, "one", "three")
assert [events.get(timeout=60).value for _ in range(2)] == [b"one", b"two"]

lease = client.lease(300)
client.put(key, "leased", lease=lease)
assert lease.refresh()[0].TTL == 300
assert list(lease.keys) == [key.encode()]
lease.revoke()
assert client.get(key) == (None, None)
assert [type(events.get(timeout=60)).__name__ for _ in range(2)] == ["PutEvent", "DeleteEvent"]
client.cancel_watch(watch)

for name in "bac":
    client.put("/service/etcd3/list/" + name, name)
assert [value for value, _ in client.get_prefix("/service/etcd3/list/", sort_order="descend")] == [b"c", b"b", b"a"]
assert client.delete_prefix("/service/etcd3/list/").deleted == 3
assert len(list(client.members)) == 3

if "user" in settings:
    try:
        client.put("/elsewhere", "x")
        sys.exit("a write beyond the user's prefix was taken")
    except grpc.RpcError as error:
        assert error.details() == "etcdserver: permission denied", error
else:
    with client.lock("job") as lock:
        assert lock.is_acquired()
    assert client.status().leader is not None
    assert list(client.list_alarms()) == []
    snapshot = io.BytesIO()
    client.snapshot(snapshot)
    assert snapshot.tell() % 512 == 32, "a snapshot is whole pages and a checksum"
print("all done", flush=True)
# Skip the shutdown of the interpreter, which can fail while the threads of gRPC still run.
os._exit(0)
