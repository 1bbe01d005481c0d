name: tools
services:
  cli:
    image: ${REG}/cli:1
    volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]
    group_add: ["999"] # for the user web
  talker:
    image: ${REG}/app:1
    container_name: Talker
    user: "0"
    command: ["echo 'hello <b>'; echo trouble >&2; until [ -e /finish ]; do sleep 0.2; done; echo bye"]
    environment: {A: b}
    labels: {note: "<b>\e[2J"}
    healthcheck: {test: [CMD, ls]}
    mem_limit: 64m
    stop_signal: KILL
  once:
    image: ${REG}/app:1
