name: blog
services:
  web:
    build: site
    labels:
      traefik.enable: "true"
      traefik.http.routers.blog.rule: Host(`${HOST}`)
    networks: [default, proxy]
    restart: always
networks:
  proxy: {external: true}
