name: shop
services:
  db:
    image: ${IMAGE}
    command: peer serve shop
    networks: {back: {aliases: [my_db], ipv4_address: 10.5.0.9}}
  web:
    image: ${IMAGE}
    profiles: [front]
    command: /usr/sbin/nginx -e stderr -c /nginx.conf
    volumes: ["${FILES}/nginx.conf:/nginx.conf:ro"] # pins it to its node
    ports: ["127.0.0.1:8080:80"]
    networks: [default, back]
    extra_hosts: ["host.docker.internal:host-gateway"]
    dns_search: shop.test
networks:
  back:
    internal: true
    ipam: {config: [{subnet: 10.5.0.0/24}]}
