# Five nodes on one machine. They need a token and a password in the file .env beside this one:
#   echo "SLIPRING_TOKEN=$(docker run --rm slipring token create --founding)" > .env
#   echo "SLIPRING_PASSWORD=$(openssl rand -hex 24)" >> .env
#   docker compose up --wait
name: slipring

x-required:
  - ${SLIPRING_TOKEN:?see the first lines of compose.yaml}
  - ${SLIPRING_PASSWORD:?see the first lines of compose.yaml}

x-node: &node
  image: ${SLIPRING_IMAGE:-slipring}
  command: [start, --token-file, /run/secrets/token]
  restart: unless-stopped
  # The node finishes the requests of its clients.
  stop_grace_period: 30s
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits: { nofile: 65536 }
  secrets:
    - { source: token, uid: "65532", mode: 0o400 }
    - { source: password, uid: "65532", mode: 0o400 }
  healthcheck:
    test: [CMD, slipring, health]
    interval: 5s
    timeout: 5s
    start_period: 2m

x-environment: &environment
  SLIPRING_EXPECT: 5
  # SLIPRING_PROFILE=quorum in .env founds the cluster with quorum buckets, in place of 16 strong databases.
  SLIPRING_PROFILE: ${SLIPRING_PROFILE:-}
  SLIPRING_JOIN: a:7946,b:7946,c:7946,d:7946,e:7946
  SLIPRING_BIND: 0.0.0.0
  SLIPRING_TLS: auto
  SLIPRING_INITIAL_PASSWORD_FILE: /run/secrets/password
  # For client commands in the containers.
  SLIPRING_NODE: https://127.0.0.1:7379
  SLIPRING_CA: /data/client-authority.pem
  SLIPRING_USER: default
  SLIPRING_PASSWORD_FILE: /run/secrets/password

services:
  a:
    <<: *node
    environment: { <<: *environment, SLIPRING_NAME: a, SLIPRING_ADVERTISE: "a:7946" }
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:7379:7379"]
    volumes: ["data-a:/data"]
  b:
    <<: *node
    environment: { <<: *environment, SLIPRING_NAME: b, SLIPRING_ADVERTISE: "b:7946" }
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:7380:7379"]
    volumes: ["data-b:/data"]
  c:
    <<: *node
    environment: { <<: *environment, SLIPRING_NAME: c, SLIPRING_ADVERTISE: "c:7946" }
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:7381:7379"]
    volumes: ["data-c:/data"]
  d:
    <<: *node
    environment: { <<: *environment, SLIPRING_NAME: d, SLIPRING_ADVERTISE: "d:7946" }
    ports: ["127.0.0.1:6382:6379", "127.0.0.1:7382:7379"]
    volumes: ["data-d:/data"]
  e:
    <<: *node
    environment: { <<: *environment, SLIPRING_NAME: e, SLIPRING_ADVERTISE: "e:7946" }
    ports: ["127.0.0.1:6383:6379", "127.0.0.1:7383:7379"]
    volumes: ["data-e:/data"]

volumes: { data-a: , data-b: , data-c: , data-d: , data-e: }

secrets:
  token: { environment: SLIPRING_TOKEN }
  password: { environment: SLIPRING_PASSWORD }
