# Three nodes on one machine. Build the image with `scripts/package.sh image`. Then, in this directory:
#
#   docker compose up --no-start
#   docker compose run --rm cert init --out ca
#   docker compose run --rm cert client --ca ca --out client
#   for n in 1 2 3; do docker compose run --rm cert node --ca ca --node-id $n --host node$n --out /node$n/tls; done
#   docker compose up -d
#   docker compose run --rm cli kv put greeting hello --timeout 1m
#
# The first command gives the volumes their owner. No port is published: clients join this network.

x-container: &container
  image: ${IMAGE:-flotilla:latest}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [serve, --initial-cluster, "1=node1:7400,2=node2:7400,3=node3:7400", --etcd-listen, "0.0.0.0:2379"]
  restart: unless-stopped
  stop_grace_period: 30s # above --drain-timeout

services:
  node1:
    <<: *node
    environment: {FLOTILLA_NODE_ID: "1"}
    volumes: ["node1:/data"]
  node2:
    <<: *node
    environment: {FLOTILLA_NODE_ID: "2"}
    volumes: ["node2:/data"]
  node3:
    <<: *node
    environment: {FLOTILLA_NODE_ID: "3"}
    volumes: ["node3:/data"]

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
      FLOTILLA_ENDPOINTS: node1:7400,node2:7400,node3:7400
      FLOTILLA_TLS_DIR: /data/client
    volumes: ["admin:/data"]

volumes: {admin: {}, node1: {}, node2: {}, node3: {}}
