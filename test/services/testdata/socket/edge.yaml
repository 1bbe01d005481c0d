name: edge
services:
  traefik:
    image: ${REG}/traefik:3
    command: --providers.docker --providers.docker.exposedbydefault=false --entrypoints.web.address=:80 --global.checknewversion=false
    ports: ["8000:80"]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - /opt/unum-docker:/opt/unum-docker:ro # the program; this also keeps the proxy on n1
    networks: [proxy]
    restart: always
networks:
  proxy: {name: proxy}
