# Encrypts all connections of docker-compose.yml. docs/operate/deploying.md has the commands.
#
# The service `certs` makes a CA and certificates before the nodes start, anew with each `up`. The
# CA's key stays in a volume that no node has, and each node gets its own key alone. A gateway
# encrypts its connections to the nodes, but not its own port.

x-node: &node
  depends_on: {certs: {condition: service_completed_successfully}}
  environment:
    KVSTORE_TLS_CA: /etc/kvstore/ca.pem
    KVSTORE_TLS_CERT: /etc/kvstore/node.pem
    KVSTORE_TLS_KEY: /etc/kvstore/node.key

services:
  certs:
    build: {context: ., args: {KVSTORE_FORM: "${KVSTORE_FORM:-interpreted}"}}
    image: kvstore:certs # n1 builds the other tag
    pull_policy: never
    user: root
    network_mode: none
    volumes:
      ["ca:/ca", "certs-n1:/for/n1", "certs-n2:/for/n2", "certs-n3:/for/n3", "certs-more:/for/more", "certs-redis:/for/redis"]
    entrypoint: [sh, -euc]
    command:
      - |
        kvstore certs create /ca --nodes n1,n2,n3,more
        for node in n1 n2 n3 more; do
          for kind in key pem; do
            install -o kvstore -m 600 /ca/$$node.$$kind /for/$$node/new
            mv /for/$$node/new /for/$$node/node.$$kind
          done
          install -o kvstore -m 644 /ca/ca.pem /for/$$node/ca.pem
        done
        install -m 644 /ca/ca.pem /for/redis/ca.pem
  n1:
    <<: *node
    volumes: ["certs-n1:/etc/kvstore:ro"]
  n2:
    <<: *node
    volumes: ["certs-n2:/etc/kvstore:ro"]
  n3:
    <<: *node
    volumes: ["certs-n3:/etc/kvstore:ro"]
  more:
    <<: *node
    volumes: ["certs-more:/etc/kvstore:ro"]
  redis: &client
    <<: *node
    environment: {KVSTORE_TLS_CA: /etc/kvstore/ca.pem}
    volumes: ["certs-redis:/etc/kvstore:ro"]
  http: *client
  backup: *client

volumes:
  ca:
  certs-n1:
  certs-n2:
  certs-n3:
  certs-more:
  certs-redis:
