"""Uses python3-etcd3gw, which speaks JSON. The argument is JSON: the settings of its client."""
import json
import os
import queue
import sys
import threading

from etcd3gw.client import Etcd3Client

client = Etcd3Client(api_path="/v3/", timeout=60, **json.loads(sys.argv[1]))
key = "/service/etcd3gw/key"

assert client.create(key, "one")
assert not client.create(key, "again")
created = client.get(key, metadata=True)[0][1]["mod_revision"]
stream, _ = client.watch(key, start_revision=int(created))
events = queue.Queue()
threading.Thread(target=lambda: [events.put(e) for e in stream], daemon=True).start()
assert client.replace(key, "one", "two")
assert client.get(key) == [b"two"]
assert [events.get(timeout=60)["kv"]["value"] for _ in range(2)] == [b"one", b"two"]

lease = client.lease(300)
client.put(key, "leased", lease=lease)
assert lease.refresh() == 300
assert lease.keys() == [key.encode()]
lease.revoke()
assert client.get(key) == []
assert [events.get(timeout=60).get("type") for _ in range(2)] == [None, "DELETE"]

first, second = client.lock("job", ttl=300), client.lock("job", ttl=300)
assert first.acquire() and not second.acquire()
assert first.release() and second.acquire()
assert len(client.members()) == 3
assert int(client.status()["leader"]) != 0
print("all done", flush=True)
os._exit(0)  # the library's thread for the watch would keep the process alive
