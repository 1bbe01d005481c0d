# web runs where the file is applied, because it mounts a local path, and db on the other node.
x-common: &common
  image: ${IMAGE}
  restart: always
  stop_grace_period: 1s
services:
  web:
    <<: *common
    command: httpd -f -p 80 -h /data
    ports: ["${PORT}:80"]
    volumes: ["data:/data:ro", "/usr/share/misc:/local:ro"]
    depends_on: {db: {condition: service_healthy}}
    x-unum: {patience: 4m}
  db:
    <<: *common
    command: httpd -f -p 5432 -h /data
    volumes: ["data:/data"]
    mem_limit: 64m
    healthcheck: {test: [CMD, ls, /data], start_period: 4m}
    x-unum: {patience: 4m, labels: {place: attic}}
volumes:
  data:
