services:
  bind:
    image: ${REGISTRY}/bind:${TAG}
    restart: unless-stopped
    ports:
      - 53:53/udp
    volumes:
      - ./named.conf:/etc/bind/named.conf:ro
      - ./zones:/var/lib/bind
    tmpfs: /run/named:mode=1777
