services:
  # One replica never runs twice, so PostgreSQL can keep its files in a volume.
  db:
    image: ${REGISTRY:-docker.io/library}/postgres:15
    restart: always
    environment:
      POSTGRES_USER: shop
      POSTGRES_DB: postgres
      POSTGRES_PASSWORD_FILE: /run/secrets/tickets-password
      POSTGRES_INITDB_ARGS: --data-checksums
    secrets: [tickets-password]
    volumes:
      - data:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U shop -d postgres
      interval: 2s
      start_period: 5m # the first start creates the database

  web:
    image: ${REGISTRY:-docker.io/library}/python:3.11-slim
    restart: always
    init: true
    user: nobody
    # A real shop would build an image with its driver.
    command: [sh, -ec, "python3 -c 'import psycopg2' 2>/dev/null || pip install --user psycopg2-binary==2.9.10; exec python3 /shop.py"]
    environment:
      HOME: /tmp
      SEATS: 50000
    secrets: [tickets-password]
    volumes:
      - ./shop.py:/shop.py:ro
    ports:
      - 8080:8000
    depends_on:
      db:
        condition: service_healthy
    deploy:
      replicas: 3
    x-unum:
      health: /health

volumes:
  data:

secrets:
  tickets-password:
    external: true
