# Three nodes on one machine. Build the image with `scripts/package.sh image`. Then, in this directory:
#
#   docker compose up --no-start node1 node2 node3 cli
#   docker compose run --rm cert init --out ca
#   docker compose run --rm cert client --ca ca --role all --validity 10y --out client
#   for n in 1 2 3; do docker compose run --rm cert node --ca ca --node-id $n --host node$n,localhost,127.0.0.1 --validity 10y --out /node$n/tls; done
#   docker compose run --rm cert token --out /node1/tls
#   docker compose up -d
#   docker compose run --rm cli keyspace create team-a --timeout 1m
#   docker compose run --rm cert client --ca ca --keyspace team-a --validity 10y --out team-a
#   docker cp "$(docker compose ps -aq cli):/data/team-a" .
#   export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379,https://127.0.0.1:22379,https://127.0.0.1:32379
#   export ETCDCTL_CACERT=team-a/ca.crt ETCDCTL_CERT=team-a/client.crt ETCDCTL_KEY=team-a/client.key
#   etcdctl put greeting hello
#
# The first command gives the volumes their owner. The status page is at http://127.0.0.1:7480/. It asks for the token that
# `cert token` has printed, and prints again. Node 1 does not start without that token, so also run it for volumes from version 0.2.
#
# Without --validity a certificate ends after 90 days. These end with their CA, so revoke one whose key has leaked (docs/security.md).
# To issue them again, without a restart:
#
#   for n in 1 2 3; do docker compose run --rm cert node --ca ca --node-id $n --host node$n,localhost,127.0.0.1 --validity 10y --out /node$n/tls --force; done
#   docker compose run --rm cert client --ca ca --role all --validity 10y --out client --force
#   docker compose run --rm cert client --ca ca --keyspace team-a --validity 10y --out team-a --force
#   docker compose up --no-start cli
#   docker cp "$(docker compose ps -aq cli):/data/team-a" .
#
# To upgrade, build the new image. Then replace one node at a time:
#
#   docker compose run --rm cert token --out /node1/tls
#   for n in 1 2 3; do
#     until docker compose run --rm cli member can-stop $n; do sleep 2; done
#     docker compose up -d node$n
#     until docker compose exec -T node$n flotilla health --whole; do sleep 2; done
#   done
#
# To back up to a volume of this machine:
#
#   docker compose run --rm cli backup configure --to /backups
#
# For S3, set S3_ACCESS_KEY_ID and S3_SECRET_ACCESS_KEY in the file .env before `docker compose up`. If the server has a private
# authority, set S3_CA_BUNDLE to the absolute path of its certificate, which every user must be able to read. See docs/reference/backup.md.
#
# `docker compose down` keeps the data. `docker compose --profile tools down --volumes` deletes it, and /backups too.

x-container: &container
  image: ${IMAGE:-flotilla:latest}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# The names differ from Amazon's, so that the key of whoever runs Compose does not get into the containers unasked.
x-s3: &s3
  AWS_ACCESS_KEY_ID: ${S3_ACCESS_KEY_ID:-}
  AWS_SECRET_ACCESS_KEY: ${S3_SECRET_ACCESS_KEY:-}
  AWS_S3_ADDRESSING_STYLE: ${S3_ADDRESSING_STYLE:-auto}
  AWS_CA_BUNDLE: /s3-ca.crt
x-s3-ca: &s3-ca ${S3_CA_BUNDLE:-/dev/null}:/s3-ca.crt:ro

x-node: &node
  <<: *container
  command: [serve, --initial-cluster, "1=node1:7400,2=node2:7400,3=node3:7400", --etcd-listen, "0.0.0.0:2379"]
  restart: unless-stopped
  stop_grace_period: 30s # above --drain-timeout

services:
  node1:
    <<: *node
    environment: {<<: *s3, FLOTILLA_NODE_ID: "1", FLOTILLA_HTTP: "0.0.0.0:7480", FLOTILLA_HTTP_TOKEN_FILE: /data/tls/http.token}
    ports: ["127.0.0.1:2379:2379", "127.0.0.1:7480:7480"]
    volumes: ["node1:/data", "backups:/backups", *s3-ca]
  node2:
    <<: *node
    environment: {<<: *s3, FLOTILLA_NODE_ID: "2"}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["node2:/data", "backups:/backups", *s3-ca]
  node3:
    <<: *node
    environment: {<<: *s3, FLOTILLA_NODE_ID: "3"}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["node3:/data", "backups:/backups", *s3-ca]

  cert:
    <<: *container
    profiles: [tools]
    entrypoint: [flotilla, cert]
    working_dir: /data
    network_mode: none
    healthcheck: {disable: true}
    volumes: ["admin:/data", "node1:/node1", "node2:/node2", "node3:/node3"]
  cli:
    <<: *container
    profiles: [tools]
    command: [status]
    working_dir: /data
    healthcheck: {disable: true}
    environment:
      <<: *s3
      FLOTILLA_ENDPOINTS: node1:7400,node2:7400,node3:7400
      FLOTILLA_TLS_DIR: /data/client
    # A restore builds the keyspace in /tmp. That volume is on disk, and `run --rm` removes it.
    volumes: ["admin:/data", "backups:/backups", *s3-ca, /tmp]

volumes: {admin: {}, backups: {}, node1: {}, node2: {}, node3: {}}
