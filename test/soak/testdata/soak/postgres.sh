#!/bin/bash
# PostgreSQL as a service with a floating address. Every acknowledged transfer must last, and the books must balance.
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done

setup() {
  setpriv --reuid postgres --regid postgres --clear-groups "$0" postgres create
  unum service create postgres --user postgres --port 15432:5432 --address "$SUBNET.242" -- "$0" postgres serve
}

create() {
  set -e
  initdb -D /tmp/data -k -A trust --no-sync --locale=C --wal-segsize=1
  echo 'host all all all trust' >/tmp/data/pg_hba.conf
  postgres --single -D /tmp/data -c exit_on_error=on -c fsync=off postgres <<END
CREATE EXTENSION amcheck
CREATE TABLE accounts AS SELECT generate_series(0, 99) AS id, 0::bigint AS balance
CREATE TABLE transfers (id int PRIMARY KEY)
UPDATE pg_database SET datistemplate = false
DROP DATABASE template0
DROP DATABASE template1
END
  cp -a /tmp/data data
  sync .
}

serve() {
  started server
  rm -f data/postmaster.pid # it names a process of another node
  exec postgres -D data -p "$PORT" -h 0.0.0.0 -k '' -c dynamic_shared_memory_type=sysv -c shared_buffers=2MB \
    -c checkpoint_timeout=30 -c restart_after_crash=off # a crash must show as a restart
}

# The keep-alive probes find a moved address, and outlast every disturbance.
sql() { psql -XAtq "host=$SUBNET.242 port=15432 user=postgres connect_timeout=20 keepalives_idle=5 keepalives_interval=5 keepalives_count=60" -c "$1"; }

client() {
  local n=1 books
  while running 1; do # a transfer whose answer was lost is repeated, and has its effect once
    books=$(remote '^exit code 2:' sql "WITH new AS (INSERT INTO transfers VALUES ($n) ON CONFLICT DO NOTHING RETURNING id)
      UPDATE accounts a SET balance = balance + new.id FROM new WHERE a.id = new.id % 100;
      SELECT count(*), (SELECT sum(balance) FROM accounts) FROM transfers") || continue
    equal books "$books" "$n|$((n * (n + 1) / 2))" && note progress
    ((n++))
  done
  return 0
}

verify() { pg_amcheck -h "$SUBNET.242" -p 15432 -U postgres --heapallindexed postgres || note wrong "pg_amcheck failed"; }
