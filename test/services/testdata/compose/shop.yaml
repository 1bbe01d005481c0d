# The services note their starts in /data/log.
name: shop
x-common: &common
  image: ${IMAGE}
  user: "0"
  stop_signal: SIGKILL
  volumes: ["data:/data"]
services:
  the_db:
    <<: *common
    command: ["while [ -e /data/hold-db ]; do sleep 0.1; done; sleep 1; echo db >> /data/log; touch /well; sleep 9999"]
    healthcheck: {test: [CMD, ls, /well], interval: 1s, start_interval: 1s, start_period: 5m}
    restart: always
  migrate:
    <<: *common
    command: ["sleep 3; echo migrate >> /data/log; echo schema ${V:-1}; exit ${CODE:-0}"]
    depends_on: {the_db: {condition: service_healthy}}
  web:
    <<: *common
    entrypoint: [sh, -c]
    command: ["echo web ${V:-1} $$(cat /run/secrets/password /motd) >> /data/log; sleep 9999"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    secrets: [password]
    configs: [motd]
    restart: always
  worker:
    <<: *common
    command: ["${WORK:-sleep 9999}"]
    ports: ["${PUBLIC:-9000}:9000/udp"]
    volumes: ["data:/data", "archive:/archive"]
volumes:
  data:
  archive: {external: true}
secrets:
  password: {environment: PASSWORD}
configs:
  motd: {content: "!"}
