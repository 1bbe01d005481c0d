# Every honoured key, each with a value that makes a difference.
name: shop
services:
  web_app:
    image: registry.example/web:1
    platform: linux/arm64
    entrypoint: [/init, --]
    command: serve "two words"
    working_dir: /srv
    environment: [A=inline]
    env_file: [{path: raw.env, format: raw}, {path: absent.env, required: false}]
    restart: on-failure:3
    stop_grace_period: 1m30s
    stop_signal: SIGQUIT
    user: "33:33"
    group_add: [audio]
    hostname: www
    container_name: Front_End
    labels: [A=inline]
    label_file: [raw.env]
    use_api_socket: true
    cap_add: [NET_ADMIN]
    cap_drop: [MKNOD]
    privileged: true
    security_opt: ["no-new-privileges:true"]
    read_only: true
    init: true
    tty: true
    stdin_open: true
    cpus: 0.1
    mem_limit: 1g
    mem_reservation: 64m
    pids_limit: 100
    shm_size: 128mb
    links: ["db:database"]
    dns: 192.0.2.53
    dns_opt: ["ndots:2"]
    dns_search: example.org
    extra_hosts: ["node:host-gateway"]
    sysctls: [net.core.somaxconn=1024]
    tmpfs: /run:size=1m,mode=755,exec,nosuid
    ulimits: {nofile: {soft: 10, hard: 20}, memlock: -1}
    devices: [{source: /dev/a, target: /dev/b, permissions: rw}]
    depends_on:
      db: {condition: service_healthy, restart: true}
      migrate: {condition: service_completed_successfully, required: false}
    healthcheck: {test: "true", interval: 1s, timeout: 2s, retries: 4, start_period: 5s, start_interval: 3s}
    ports: ["8000-8001:80-81", {target: 53, published: "5353", protocol: udp, host_ip: 127.0.0.1}]
    networks: {back: {aliases: [api], ipv4_address: 172.20.0.5}, proxy: {}}
    secrets: [{source: key, target: tls.key, uid: "1", gid: "2", mode: 0400}, token, shared]
    configs: [{source: inline, target: /etc/a.conf, uid: "3", gid: "4", mode: 0555}, plain, variable, common]
    volumes:
      - ./data:/data
      - ~/media:/media:ro
      - /anonymous
      - disk:/disk
      - {type: volume, source: old, target: /old, read_only: true, volume: {nocopy: true, subpath: part}}
      - {type: bind, source: /etc/x, target: /x, bind: {create_host_path: false}}
      - {type: tmpfs, target: /t, tmpfs: {size: 4096, mode: 0700}}
  db:
    image: db
    scale: 2
    cpu_quota: 25000
    cpu_period: 50000
    healthcheck: {disable: true}
    expose: [8080]
    volumes: ["db:/db"]
    x-unum: {hosts: [DB.example.org], address: 192.0.2.1, health: /ok, health_timeout: 3m, patience: 1m, labels: {disk: ssd}}
  migrate:
    extends: {service: debug}
    profiles: !reset []
    network_mode: host
    deploy:
      replicas: 3
      restart_policy: {condition: on-failure, max_attempts: 2}
      placement: {constraints: [node.labels.rack == a]}
      resources: {limits: {cpus: "2", memory: 2g, pids: 9}, reservations: {cpus: "1", memory: 1g}}
  tool:
    build: {context: src, dockerfile: docker/Tool, args: [TOKEN, A=1], target: final, labels: {a: b}, network: none, no_cache: true, pull: true}
  toy: {image: toy, volumes_from: ["tool:ro"], pull_policy: always, build: {dockerfile_inline: FROM scratch}}
  debug: {image: tools, profiles: [debug]}
networks:
  back: {name: backbone, internal: true, ipam: {config: [{subnet: 172.20.0.0/24}]}}
  proxy: {external: true}
volumes:
  db:
  old: {name: older, external: true}
  disk: {driver_opts: {o: bind, device: /mnt/disk}}
secrets:
  key: {file: raw.env}
  token: {environment: TOKEN}
  shared: {external: true, name: theirs}
configs:
  inline: {content: "token=${TOKEN}"}
  plain: {file: raw.env}
  variable: {environment: TOKEN}
  common: {external: true, name: ours}
