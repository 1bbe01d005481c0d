#!/bin/bash
# Incremental backups of the whole site. Each must restore what a file held just before it.
setup() { unum volume create saved; }

client() {
  local n=0
  while running 10; do
    put /unum/saved/file $((++n)) 100000 || continue
    until unum volume list >/dev/null 2>&1; do running 1 || return 0; done # create needs a daemon to begin
    try unum backup create "$SOAK/backups" --keep-last 2 --full-every 10 >/dev/null || continue
    rm -f restored
    try unum backup restore "$SOAK/backups" --path /unum/saved/file --to restored >/dev/null &&
      has restored $n 100000 && note progress
  done
}

verify() { try unum backup verify "$SOAK/backups" >/dev/null; }
