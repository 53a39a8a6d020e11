# The keys are the flags of `flotilla serve`. To check this file:
#   flotilla config print --config /etc/flotilla/flotilla.yaml

# For another place, add it to ReadWritePaths with `systemctl edit flotilla`.
data: /var/lib/flotilla
# Holds ca.crt, node.crt and node.key, owned by the user flotilla.
# The node does not renew its certificate. Issue it with a long --validity, or use a CA service (docs/renewal.md).
tls-dir: /etc/flotilla/tls

#node-id: 1
#listen: 10.0.0.1:7400
# What others dial. With listen on 0.0.0.0, join and bootstrap need it.
#advertise: 10.0.0.1:7400

# The first start needs one of these three.
#initial-cluster: 1=10.0.0.1:7400,2=10.0.0.2:7400,3=10.0.0.3:7400
#join: 10.0.0.2:7400,10.0.0.3:7400
# Remove bootstrap after the first start. If the node loses its data together with tls-dir, it founds a second, empty cluster.
#bootstrap: true

# By default every local user can read the status, metrics and the dashboard, at 127.0.0.1:7480. Keys need a credential.
#http: 0.0.0.0:7480
#http-tls: true

# Serves keyspaces over etcd's API. It uses TLS and demands client certificates. On a loopback address, add etcd-tls: true.
#etcd-listen: 0.0.0.0:2379
#etcd-advertise: 10.0.0.1:2379

# Also hears etcd clients that have a password and no certificate, and shows them a server certificate of your own.
#etcd-passwords: true
#etcd-cert: /etc/flotilla/etcd.crt
#etcd-key: /etc/flotilla/etcd.key

# Keyspaces keep all history until a client compacts it. If yours do not, run `flotilla cluster set compaction 1h`.
# This key applies only while neither the cluster nor the keyspace has that setting, and must be the same on every node.
#etcd-auto-compaction-retention: 1h
