# PostgreSQL, and a client on each node. Nothing restarts a container that exits.
services:
  db:
    image: ${REGISTRY}/postgres:15
    environment:
      POSTGRES_USER: pool
      POSTGRES_PASSWORD_FILE: /run/secrets/pool-password
      POSTGRES_INITDB_ARGS: --data-checksums
    secrets: [pool-password]
    volumes:
      - data:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U pool -d postgres
      interval: 2s
      start_period: 5m

  client:
    image: ${REGISTRY}/python:3.11-slim
    command: [sh, -c, "exec python3 /client.py >> /out/$$UNUM_NODE 2>&1"]
    secrets: [pool-password]
    volumes:
      - ./client.py:/client.py:ro
      - ./out:/out
    depends_on:
      db:
        condition: service_healthy
    deploy:
      replicas: 3

volumes:
  data:

secrets:
  pool-password:
    external: true
