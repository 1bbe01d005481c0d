# The image's entry point is sh -ec. The services note their starts in /data/log.
name: blog
x-common: &common
  image: ${IMAGE}
  user: "0"
  stop_signal: SIGKILL
  volumes: ["data:/data"]
services:
  db:
    <<: *common
    command: ["sleep 1; echo db >> /data/log; mkdir -p /www; echo rows > /www/index.html; exec busybox httpd -f -p 5432 -h /www"]
    healthcheck: {test: [CMD, busybox, wget, -qO-, "http://127.0.0.1:5432"], interval: 1s, start_interval: 1s, start_period: 5m}
    restart: always
  web:
    <<: *common
    command: ["echo web >> /data/log; mkdir -p /www; echo live > /www/index.html; exec busybox httpd -f -p 8000 -h /www"]
    environment: {MODE: production}
    depends_on: {db: {condition: service_healthy}}
    ports: ["8080:8000"]
    secrets: [password]
    restart: always
  workers:
    image: ${IMAGE}
    stop_signal: SIGKILL
    command: [sleep 9999]
    scale: 2
  tool:
    image: ${IMAGE}
    profiles: [tools]
    scale: 0
volumes:
  data:
secrets:
  password: {environment: PASSWORD}
