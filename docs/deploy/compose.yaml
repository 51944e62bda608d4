# Three nodes on one machine, to try the example application.
# After the first `docker compose up`, create the cluster by hand: docker compose exec node1 raftctl init
# Add no service for that command. If the volumes change, it would create an empty cluster.
#
# The nodes have the setup of node.toml, except for TLS. Only programs on this machine can reach them.

x-node: &node
  image: raft-example
  # Only node1 builds the image. Concurrent builds of one tag can fail.
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 45s

x-settings: &settings
  RAFT_MEMBERS: 1=node1:7001,2=node2:7001,3=node3:7001
  RAFT_INSECURE: "true"
  RAFT_VOTERS: "3"
  RAFT_HTTP_WORKERS: auto
  RAFT_IDEMPOTENCY_KEY_LIFETIME: 1h
  # This volume outlasts those of the nodes, but not this machine. For that, name a bucket.
  RAFT_BACKUP_TO: /backups
  # After SIGTERM, /readyz fails for this long while the node still serves.
  RAFT_DRAIN_PERIOD_MS: "3000"

services:
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: docs/deploy/Dockerfile
    environment:
      <<: *settings
      RAFT_NODE_ID: "1"
    ports: ["127.0.0.1:7001:7001"]
    volumes: ["node1:/data", "backups:/backups"]
  node2:
    <<: *node
    depends_on: [node1]
    environment:
      <<: *settings
      RAFT_NODE_ID: "2"
    ports: ["127.0.0.1:7002:7001"]
    volumes: ["node2:/data", "backups:/backups"]
  node3:
    <<: *node
    depends_on: [node1]
    environment:
      <<: *settings
      RAFT_NODE_ID: "3"
    ports: ["127.0.0.1:7003:7001"]
    volumes: ["node3:/data", "backups:/backups"]

volumes:
  backups:
  node1:
  node2:
  node3:
