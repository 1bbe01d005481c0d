# front passes a number to store, which records it durably and answers with the checksum of all records up to it.
# Each first names itself, its node and its present life.
x-common: &common
  image: ${IMAGE}
  restart: always
  entrypoint: [sh, -c, 'LIFE=$$(cat /proc/sys/kernel/random/uuid) exec nc -ll -p 7000 -e /bin/sh -ec "$$0"']
services:
  store:
    <<: *common
    volumes: ["data:/data"]
    command:
      - |
        exec 2>&1; read n; echo unit store $$UNUM_NODE $$LIFE
        printf '%07d\n' $$n | dd of=/data/log bs=8 seek=$$((n - 1)) conv=notrunc,fsync status=none || echo cannot write
        echo sum $$(head -c $$((8 * n)) /data/log | md5sum)
  front:
    <<: *common
    depends_on: [store]
    ports: ["17000:7000"]
    x-unum: {address: "${SUBNET}.244"}
    command:
      - |
        exec 2>&1; read n; echo unit front $$UNUM_NODE $$LIFE
        echo $$n | nc store 7000
volumes:
  data:
