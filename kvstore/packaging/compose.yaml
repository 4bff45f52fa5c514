# Three nodes on one machine, for development and testing. From this directory:
#   KVSTORE_PASSWORD=secret docker compose up --build --wait
name: kvstore

x-node: &node
  build:
    context: ../..
    dockerfile: kvstore/packaging/Dockerfile
  # The peer ports are not published: only the containers of this file can reach them.
  environment:
    KVSTORE_CLUSTER: 1=node1:7101,2=node2:7101,3=node3:7101
    KVSTORE_CLUSTER_ID: compose
    KVSTORE_PEER: 0.0.0.0:7101
    KVSTORE_PASSWORD_FILE: /run/secrets/password
  secrets: [password]
  # Fails while the cluster has no leader.
  healthcheck:
    test: [CMD, /kvstore, status, --endpoints=127.0.0.1:6379]
    interval: 5s
    start_period: 30s
  restart: unless-stopped

services:
  node1:
    <<: *node
    command: [serve, --id=1]
    ports: ["127.0.0.1:7001:6379", "127.0.0.1:7201:7201"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    command: [serve, --id=2]
    ports: ["127.0.0.1:7002:6379", "127.0.0.1:7202:7201"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    command: [serve, --id=3]
    ports: ["127.0.0.1:7003:6379", "127.0.0.1:7203:7201"]
    volumes: ["node3:/data"]

secrets:
  password:
    environment: KVSTORE_PASSWORD

volumes:
  node1:
  node2:
  node3:
