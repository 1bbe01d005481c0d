# All services share a volume, so they run on one node. Only vpn has a restart policy.
name: media
x-common: &common
  image: ${IMAGE}
  entrypoint: [sh, -ec]
  volumes: ["data:/data"]
  stop_signal: KILL
services:
  vpn:
    <<: *common
    restart: always
    cap_add: [NET_ADMIN]
    sysctls: [net.ipv4.conf.all.src_valid_mark=1, net.ipv4.ip_unprivileged_port_start=70]
    extra_hosts: ["tracker=192.0.2.9"]
    ports: ["8080:80"]
    stop_signal: TERM
    healthcheck: {test: [CMD, ls, /dev/shm/up], interval: 1s, start_interval: 1s, start_period: 5m}
    command:
      - |
        trap 'echo vpn >> /data/stops; exit' TERM
        exec 3<> /dev/net/tun
        busybox ip route add default dev eth0 table 100; busybox ip rule add table 100 pref 101
        sleep 2; echo '# ${V:-1}' >> /etc/resolv.conf; busybox readlink /proc/self/ns/net > /data/namespace; touch /dev/shm/up
        until [ -e /dev/shm/quit ]; do sleep 0.1; done
  client:
    <<: *common
    network_mode: service:vpn
    depends_on: {vpn: {condition: service_healthy}}
    stop_signal: TERM
    command:
      - |
        trap 'sleep 1; echo client >> /data/stops; exit' TERM
        [ $$(busybox readlink /proc/self/ns/net) = $$(cat /data/namespace) ]
        echo $$(busybox hostname) $$(busybox tail -1 /etc/resolv.conf) $$(busybox grep -c tracker /etc/hosts) \
          $$(cat /proc/sys/net/ipv4/ip_unprivileged_port_start) > /srv/index.html
        busybox httpd -f -h /srv & wait
  db:
    <<: *common
    command: ["sleep 3; exec busybox nc -ll -p 5432 -e echo"]
    healthcheck: {test: [CMD, busybox, nc, 127.0.0.1, "5432", -e, "echo"], interval: 1s, start_interval: 1s, start_period: 5m}
  migrate:
    <<: *common
    depends_on: {db: {condition: service_healthy}}
    command: ["echo migrate >> /data/starts"]
  web:
    <<: *common
    depends_on: {migrate: {condition: service_completed_successfully}}
    command: ["busybox nc db 5432 -e echo || echo early >> /data/starts; exec sleep 9999"]
volumes:
  data:
