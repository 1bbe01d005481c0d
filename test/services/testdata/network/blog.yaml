name: blog
services:
  db:
    image: ${IMAGE}
    command: peer serve blog
    ports: ["53:5432", "53:5432/udp", "7000-7002:5430-5432", "7002:5432/udp"]
  web:
    image: ${IMAGE}
    command: sleep 10000
