#!/bin/sh
# Runs Debian's PostgreSQL with its files in the working directory, which is in /unum.
set -eu
for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done

if [ ! -d data ]; then # the rename keeps a half-made database from being used
  rm -rf data.new
  initdb --pgdata data.new --username shop --pwfile /run/secrets/tickets-password --auth scram-sha-256 --data-checksums
  postgres --single -j -D data.new -c exit_on_error=on postgres <schema.sql
  echo 'host all shop all scram-sha-256' >data.new/pg_hba.conf
  mv data.new data
  sync .
fi

# The file names a process of another node. Unum has ended that process before it started this one.
rm -f data/postmaster.pid
exec postgres -D data -p "$PORT" -h 0.0.0.0 -k '' -c dynamic_shared_memory_type=sysv
